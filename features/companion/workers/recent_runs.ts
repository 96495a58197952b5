/**
 * Keeps statistics on one worker's finished attempts. `Presence` adds them to the worker's status
 * _row_, so that tools can judge its health from more than a single instant.
 *
 * @module
 */

import { decodeUtf8Lossy } from "../../../core/text.ts";
import { isInstanceOf, orUndefined } from "../../../core/thrown.ts";
import { ClaimedError } from "../../../runtime/delivery/claimed_error.ts";
import type { ActiveDelivery } from "../../../runtime/delivery/active_delivery.ts";
import type { CompanionWorker, RecordedOutcome } from "../../../runtime/delivery/worker_link.ts";
import { requestedDelayMs } from "../../../runtime/delivery/decide.ts";
import { LimitedError } from "../../../runtime/delivery/limited_error.ts";
import { causeText, errorText } from "./error_text.ts";
import { ReleasedUrns } from "./released_urns.ts";
import { KEPT_MS } from "../store/store.ts";
import { DUE_MEMBER } from "../timers/timer.ts";
import {
  byLatestFailure,
  HUNG_FACTOR,
  MAX_ROW_URNS,
  medianOf,
  RECENT_MS,
  type RecentWork,
  truncate,
  type UrnWork,
} from "./worker_row.ts";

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
  unknownUrnCount = 0;
  /** The last failure. `otherAtMs` is when a message with a different id last failed. */
  #lastFailure = { messageId: "", atMs: -Infinity, otherAtMs: -Infinity };
  readonly #statsByUrn: Map<string, UrnStats> = new Map();
  /** The URNs whose messages were requeued because they have no handler. */
  readonly #releasedUrns: ReleasedUrns = new ReleasedUrns();
  readonly #deferredUrns: ReleasedUrns = new ReleasedUrns();
  readonly #options: CompanionWorker["client"];
  /** The latest first attempt. It is examined only in `report`, to keep that cost off handlers. */
  #lastFirstAttempt: ActiveDelivery | undefined;
  #lastQueueWaitMs: number | undefined;
  /** Infinity until the first report, so that no decay applies to that report. */
  #reportedAtMs = Infinity;

  constructor(options: CompanionWorker["client"]) {
    this.#options = options;
  }

  add(active: ActiveDelivery, outcome: RecordedOutcome, nowMs: number): void {
    const { urn, reconciled: earlierAttempts, messageId } = active.message;
    if (outcome.kind === "deferred") {
      const { error } = outcome;
      // Waiting for a duplicate to finish, or for a limit that the user has set, is not a problem.
      if (isInstanceOf(error, ClaimedError) || isInstanceOf(error, LimitedError)) return;
      return this.#deferredUrns.add(
        urn,
        requestedDelayMs(error, "deferred") ?? 0,
        nowMs,
        messageId,
      );
    }
    const hasFailed = outcome.kind !== "handled";
    if (!hasFailed) this.#deferredUrns.delete(urn);
    if (outcome.kind === "unknown_urn") {
      // With these two strategies, the program expects unknown URNs, so they are not failures.
      const { onUnknownUrn, unknownUrnReleaseDelayMs: delayMs } = this.#options;
      if (onUnknownUrn === "delete") return;
      if (onUnknownUrn === "release") return this.#releasedUrns.add(urn, delayMs, nowMs);
      this.unknownUrnCount++;
    }
    if (hasFailed) {
      const previous = this.#lastFailure;
      this.#lastFailure = {
        messageId,
        atMs: nowMs,
        otherAtMs: messageId && messageId === previous.messageId
          ? previous.otherAtMs
          : previous.atMs,
      };
    }
    if (earlierAttempts === 0) this.#lastFirstAttempt = active;
    let stats = this.#statsByUrn.get(urn);
    if (stats === undefined) {
      if (this.#statsByUrn.size >= MAX_TRACKED_URNS) return;
      stats = { longestMs: 0, failures: 0, handled: 0, failed: 0, durationsMs: [] };
      this.#statsByUrn.set(urn, stats);
    }
    const durationMs = nowMs - active.startedAtMs;
    if (outcome.kind !== "unknown_urn") {
      const { durationsMs, handled, failed } = stats;
      // `failed` includes unknown-URN attempts, which have no duration. `min` prevents a hole.
      durationsMs[Math.min(durationsMs.length, (handled + failed) % DURATION_SAMPLES)] = durationMs;
    }
    if (hasFailed) {
      const message = errorText(outcome.error);
      const cause = this.#options.deadLetterStack && causeText(outcome.error);
      stats.lastError = {
        message,
        atMs: nowMs,
        messageId: truncate(messageId),
        ...(cause && { cause }),
      };
      stats.failures++;
      stats.failed++;
    } else {
      stats.longestMs = Math.max(stats.longestMs, durationMs);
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
    const released = this.#releasedUrns.report(nowMs, unixMs - nowMs);
    const deferred = this.#deferredUrns.report(nowMs, unixMs - nowMs);
    const decay = 0.5 ** (Math.max(0, nowMs - this.#reportedAtMs) / FAILURE_HALF_LIFE_MS);
    this.#reportedAtMs = nowMs;
    for (const stats of this.#statsByUrn.values()) {
      stats.failures *= decay;
      // An error may quote personal data, and an erasure relies on this limit.
      if (stats.lastError && nowMs - stats.lastError.atMs >= KEPT_MS) delete stats.lastError;
    }
    if (this.#lastFirstAttempt) {
      this.#lastQueueWaitMs = queueWaitMs(this.#lastFirstAttempt, unixMs - nowMs);
    }
    this.#lastFirstAttempt = undefined;
    const hungDeliveries = running.filter(({ message, lastActivityAtMs }) =>
      nowMs - lastActivityAtMs >=
        Math.max(stallAfterMs, HUNG_FACTOR * (this.#statsByUrn.get(message.urn)?.longestMs ?? 0))
    );
    const { messageId, atMs, otherAtMs } = this.#lastFailure;
    return {
      // The minimum is the weight of one failure after 20 half-lives.
      failures: this.#topUrnsBy("failures", 2 ** -20),
      longestMs: this.#topUrnsBy("longestMs", MIN_LONG_RUN_MS),
      // Count handler slots. The messages of a batch share one call, and so one slot.
      hung: new Set(hungDeliveries.map((active) => active.run?.call ?? active)).size,
      ...(nowMs - atMs < RECENT_MS &&
        { onlyFailing: nowMs - otherAtMs < RECENT_MS ? null : truncate(messageId) }),
      waitedMs: this.#lastQueueWaitMs,
      urns: this.#describeUrns(unixMs - nowMs),
      ...(released.length > 0 && { released }),
      ...(deferred.length > 0 && { deferred }),
    };
  }

  #describeUrns(unixOffsetMs: number): UrnWork[] {
    const urns = [...this.#statsByUrn].map(([urn, stats]) => ({ urn, ...stats })).sort(
      byLatestFailure,
    );
    return urns.slice(0, MAX_ROW_URNS).map((
      { urn, handled, handledAtMs, failed, durationsMs, lastError },
    ) => ({
      urn: truncate(urn),
      handled,
      ...(handledAtMs !== undefined && { handledAtMs: Math.round(handledAtMs + unixOffsetMs) }),
      failed,
      ...(durationsMs.length > 0 && { typicalMs: +medianOf(durationsMs)!.toPrecision(3) }),
      ...(lastError &&
        { lastError: { ...lastError, atMs: Math.round(lastError.atMs + unixOffsetMs) } }),
    }));
  }

  #topUrnsBy(field: "failures" | "longestMs", minimum: number): [string, number][] {
    return [...this.#statsByUrn].filter(([, stats]) => stats[field] >= minimum)
      .sort(([, a], [, b]) => b[field] - a[field]).slice(0, MAX_RANKED_URNS)
      .map(([urn, stats]) => [truncate(urn), +stats[field].toPrecision(3)]);
  }
}

/** Returns how long a message waited for its handler, since its due time or else its creation. */
function queueWaitMs(
  { delivery, startedAtMs }: ActiveDelivery,
  unixOffsetMs: number,
): number | undefined {
  const meta = orUndefined(() => JSON.parse(decodeUtf8Lossy(delivery.body)).meta);
  const sinceMs: unknown = meta?.[DUE_MEMBER] ?? meta?.created_at;
  return typeof sinceMs === "number" ? Math.round(startedAtMs + unixOffsetMs - sinceMs) : undefined;
}
