/**
 * Keeps statistics on one worker's finished attempts. `Presence` adds them to the worker's status
 * _row_, so that tools can judge its health from more than a single instant.
 *
 * @module
 */

import { decodeWindow } from "../../../core/text.ts";
import { isA, orUndefined } from "../../../core/thrown.ts";
import { ClaimedError } from "../../../runtime/delivery/claimed_error.ts";
import type { CompanionLink, CompanionWorker } from "../../../runtime/delivery/companion_link.ts";
import { delayOf } from "../../../runtime/delivery/decide.ts";
import { LimitedError } from "../../../runtime/delivery/limited_error.ts";
import { causeText, errorText } from "./error_text.ts";
import { ReleasedUrns } from "./released_urns.ts";
import { DUE_MEMBER } from "../timers/timer.ts";
import {
  byTrouble,
  cutText,
  MAX_ROW_URNS,
  medianOf,
  OVERRUN,
  RECENT_MS,
  type RecentWork,
  type UrnWork,
} from "./worker_row.ts";

type ActiveDelivery = Parameters<CompanionLink["ran"]>[0];

const MAX_TRACKED_URNS = 1_000;
/** Maximum length of the row's lists `failures` and `longestMs`. */
const MAX_RANKED_URNS = 10;
/** A failure's weight halves after this time. */
const FAILURE_HALF_LIFE_MS = 60_000;
/** Shorter runs cannot explain a stall, so the row omits them. */
const MIN_LONG_RUN_MS = 10_000;
/** The typical duration is the median of this many recent runs. */
const DURATION_SAMPLES = 15;

interface UrnStats {
  /** The duration of the longest successful run. */
  longestMs: number;
  /** A count of failures that decays exponentially. `failed` is the plain total. */
  failures: number;
  handled: number;
  handledAtMs?: number;
  failed: number;
  /** A ring buffer of the latest durations. */
  readonly durationsMs: number[];
  lastError?: NonNullable<UrnWork["lastError"]>;
}

/** The statistics of one worker. Times are by `Clock.elapsed`, until `report` converts them. */
export class RecentRuns {
  /** The number of attempts that failed because their URN has no handler. */
  unknown = 0;
  /** The last failure. `otherAtMs` is when a different message last failed. */
  #lastFailure = { messageId: "", atMs: -Infinity, otherAtMs: -Infinity };
  readonly #byUrn: Map<string, UrnStats> = new Map();
  readonly #released: ReleasedUrns = new ReleasedUrns();
  readonly #deferred: ReleasedUrns = new ReleasedUrns();
  readonly #options: CompanionWorker["client"];
  /** The latest first attempt. It is examined only in `report`, to keep that cost off handlers. */
  #lastFirstAttempt: ActiveDelivery | undefined;
  #waitedMs: number | undefined;
  #reportedAtMs = Infinity;

  constructor(options: CompanionWorker["client"]) {
    this.#options = options;
  }

  /** Records the outcome of an attempt. */
  add(active: ActiveDelivery, outcome: Parameters<CompanionLink["ran"]>[2], nowMs: number): void {
    const { urn, reconciled, messageId } = active.message;
    if (outcome.kind === "deferred") {
      const { error } = outcome;
      // Waiting for a duplicate to finish, or for a limit that the user has set, is not a problem.
      if (isA(error, ClaimedError) || isA(error, LimitedError)) return;
      return this.#deferred.add(urn, delayOf(error, "deferred") ?? 0, nowMs, messageId);
    }
    const hasFailed = outcome.kind !== "handled";
    if (!hasFailed) this.#deferred.delete(urn);
    if (outcome.kind === "unknown_urn") {
      // With these two strategies, the program expects unknown URNs, so they are not failures.
      const { onUnknownUrn, unknownUrnReleaseDelayMs: delayMs } = this.#options;
      if (onUnknownUrn === "delete") return;
      if (onUnknownUrn === "release") return this.#released.add(urn, delayMs, nowMs);
      this.unknown++;
    }
    if (hasFailed) {
      const last = this.#lastFailure;
      this.#lastFailure = {
        messageId,
        atMs: nowMs,
        otherAtMs: messageId && messageId === last.messageId ? last.otherAtMs : last.atMs,
      };
    }
    if (reconciled === 0) this.#lastFirstAttempt = active;
    let stats = this.#byUrn.get(urn);
    if (stats === undefined) {
      if (this.#byUrn.size >= MAX_TRACKED_URNS) return;
      stats = { longestMs: 0, failures: 0, handled: 0, failed: 0, durationsMs: [] };
      this.#byUrn.set(urn, stats);
    }
    const tookMs = nowMs - active.startedAtMs;
    if (outcome.kind !== "unknown_urn") {
      const { durationsMs, handled, failed } = stats;
      // `failed` includes unknown-URN attempts, which have no duration. `min` prevents a hole.
      durationsMs[Math.min(durationsMs.length, (handled + failed) % DURATION_SAMPLES)] = tookMs;
    }
    if (hasFailed) {
      const message = errorText(outcome.error);
      const cause = this.#options.deadLetterStack && causeText(outcome.error);
      stats.lastError = {
        message,
        atMs: nowMs,
        messageId: cutText(messageId),
        ...(cause && { cause }),
      };
      stats.failures++;
      stats.failed++;
    } else {
      stats.longestMs = Math.max(stats.longestMs, tookMs);
      stats.handled++;
      stats.handledAtMs = nowMs;
    }
  }

  /** Decays the failures, and returns the row's statistics. `unixMs` is `nowMs` in Unix time. */
  report(
    running: readonly ActiveDelivery[],
    nowMs: number,
    unixMs: number,
  ): RecentWork {
    const { stallAfterMs } = this.#options;
    const released = this.#released.report(nowMs, unixMs - nowMs);
    const deferred = this.#deferred.report(nowMs, unixMs - nowMs);
    const decay = 0.5 ** (Math.max(0, nowMs - this.#reportedAtMs) / FAILURE_HALF_LIFE_MS);
    this.#reportedAtMs = nowMs;
    for (const stats of this.#byUrn.values()) stats.failures *= decay;
    if (this.#lastFirstAttempt) {
      this.#waitedMs = queueWaitMs(this.#lastFirstAttempt, unixMs - nowMs);
    }
    this.#lastFirstAttempt = undefined;
    const hung = running.filter(({ message, lastActivityAtMs }) =>
      nowMs - lastActivityAtMs >=
        Math.max(stallAfterMs, OVERRUN * (this.#byUrn.get(message.urn)?.longestMs ?? 0))
    );
    const { messageId, atMs, otherAtMs } = this.#lastFailure;
    return {
      failures: this.#topUrnsBy("failures", 2 ** -20),
      longestMs: this.#topUrnsBy("longestMs", MIN_LONG_RUN_MS),
      // Count handler slots. The messages of a batch share one call, and so one slot.
      hung: new Set(hung.map((active) => active.run?.call ?? active)).size,
      ...(nowMs - atMs < RECENT_MS &&
        { onlyFailing: nowMs - otherAtMs < RECENT_MS ? null : cutText(messageId) }),
      waitedMs: this.#waitedMs,
      urns: this.#describeUrns(unixMs - nowMs),
      ...(released.length > 0 && { released }),
      ...(deferred.length > 0 && { deferred }),
    };
  }

  #describeUrns(unixOffsetMs: number): UrnWork[] {
    const all = [...this.#byUrn].map(([urn, stats]) => ({ urn, ...stats })).sort(byTrouble);
    return all.slice(0, MAX_ROW_URNS).map((
      { urn, handled, handledAtMs, failed, durationsMs, lastError },
    ) => ({
      urn: cutText(urn),
      handled,
      ...(handledAtMs !== undefined && { handledAtMs: Math.round(handledAtMs + unixOffsetMs) }),
      failed,
      ...(durationsMs.length > 0 && { typicalMs: +medianOf(durationsMs)!.toPrecision(3) }),
      ...(lastError &&
        { lastError: { ...lastError, atMs: Math.round(lastError.atMs + unixOffsetMs) } }),
    }));
  }

  #topUrnsBy(field: "failures" | "longestMs", minimum: number): [string, number][] {
    return [...this.#byUrn].filter(([, stats]) => stats[field] >= minimum)
      .sort(([, a], [, b]) => b[field] - a[field]).slice(0, MAX_RANKED_URNS)
      .map(([urn, stats]) => [cutText(urn), +stats[field].toPrecision(3)]);
  }
}

/** Returns how long a message waited for its handler, since its due time or else its creation. */
function queueWaitMs(
  { delivery, startedAtMs }: ActiveDelivery,
  unixOffsetMs: number,
): number | undefined {
  const meta = orUndefined(() => JSON.parse(decodeWindow(delivery.body)).meta);
  const sinceMs: unknown = meta?.[DUE_MEMBER] ?? meta?.created_at;
  return typeof sinceMs === "number" ? Math.round(startedAtMs + unixOffsetMs - sinceMs) : undefined;
}
