/**
 * What the finished handlers of one worker add to its row, so that a status need not judge by one instant.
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

type Active = Parameters<CompanionLink["ran"]>[0];

/** The most URNs that are remembered, and the most that a list of the row names. */
const MAX_URNS = 1_000;
const MAX_NAMED = 10;
/** A failure counts half after this many milliseconds. */
const HALF_LIFE_MS = 60_000;
/** Shorter runs explain no stall, so the row leaves them out. */
const MIN_LONG_MS = 10_000;
/** The typical duration is the median of so many runs. */
const TIMED_RUNS = 15;

/** What is known of one URN. */
interface Runs {
  longestMs: number;
  /** The failures, fading with time. */
  failures: number;
  handled: number;
  handledAtMs?: number;
  failed: number;
  /** The last durations, as a ring. */
  readonly durationsMs: number[];
  lastError?: NonNullable<UrnWork["lastError"]>;
}

/** Times are milliseconds of `Clock.elapsed`. */
export class RecentRuns {
  /** The attempts that have failed because no handler has their URN. */
  unknown = 0;
  /** The message of the last failure, and the time at which another one last failed. */
  #failed = { messageId: "", atMs: -Infinity, otherAtMs: -Infinity };
  readonly #byUrn: Map<string, Runs> = new Map();
  readonly #released: ReleasedUrns = new ReleasedUrns();
  readonly #deferred: ReleasedUrns = new ReleasedUrns();
  readonly #options: CompanionWorker["client"];
  /** The last first attempt. It is read only at a report, because a handler must not pay for that. */
  #sample: Active | undefined;
  #waitedMs: number | undefined;
  #reportedAtMs = Infinity;

  constructor(options: CompanionWorker["client"]) {
    this.#options = options;
  }

  /** Notes the end of an attempt. */
  add(active: Active, outcome: Parameters<CompanionLink["ran"]>[2], nowMs: number): void {
    const { urn, reconciled, messageId } = active.message;
    if (outcome.kind === "deferred") {
      const { error } = outcome;
      // A duplicate waits for its twin, and the user has asked for a limit.
      if (isA(error, ClaimedError) || isA(error, LimitedError)) return;
      return this.#deferred.add(urn, delayOf(error, "deferred") ?? 0, nowMs, messageId);
    }
    const hasFailed = outcome.kind !== "handled";
    if (!hasFailed) this.#deferred.delete(urn);
    if (outcome.kind === "unknown_urn") {
      // With these two strategies, a program expects unknown URNs, so they are no failures.
      const { onUnknownUrn, unknownUrnReleaseDelayMs: delayMs } = this.#options;
      if (onUnknownUrn === "delete") return;
      if (onUnknownUrn === "release") return this.#released.add(urn, delayMs, nowMs);
      this.unknown++;
    }
    if (hasFailed) {
      const last = this.#failed;
      this.#failed = {
        messageId,
        atMs: nowMs,
        otherAtMs: messageId && messageId === last.messageId ? last.otherAtMs : last.atMs,
      };
    }
    if (reconciled === 0) this.#sample = active;
    let runs = this.#byUrn.get(urn);
    if (runs === undefined) {
      if (this.#byUrn.size >= MAX_URNS) return;
      runs = { longestMs: 0, failures: 0, handled: 0, failed: 0, durationsMs: [] };
      this.#byUrn.set(urn, runs);
    }
    const tookMs = nowMs - active.startedAtMs;
    if (outcome.kind !== "unknown_urn") {
      const { durationsMs, handled, failed } = runs;
      durationsMs[Math.min(durationsMs.length, (handled + failed) % TIMED_RUNS)] = tookMs;
    }
    if (hasFailed) {
      const message = errorText(outcome.error);
      const cause = this.#options.deadLetterStack && causeText(outcome.error);
      runs.lastError = {
        message,
        atMs: nowMs,
        messageId: cutText(messageId),
        ...(cause && { cause }),
      };
      runs.failures++;
      runs.failed++;
    } else {
      runs.longestMs = Math.max(runs.longestMs, tookMs);
      runs.handled++;
      runs.handledAtMs = nowMs;
    }
  }

  /** Returns the fields of the row. `unixMs` is the same moment as `nowMs`. */
  report(
    running: readonly Active[],
    nowMs: number,
    unixMs: number,
  ): RecentWork {
    const { stallAfterMs } = this.#options;
    const released = this.#released.report(nowMs, unixMs - nowMs);
    const deferred = this.#deferred.report(nowMs, unixMs - nowMs);
    const fading = 0.5 ** (Math.max(0, nowMs - this.#reportedAtMs) / HALF_LIFE_MS);
    this.#reportedAtMs = nowMs;
    for (const runs of this.#byUrn.values()) runs.failures *= fading;
    if (this.#sample) this.#waitedMs = waitOf(this.#sample, unixMs - nowMs);
    this.#sample = undefined;
    const hung = running.filter(({ message, lastActivityAtMs }) =>
      nowMs - lastActivityAtMs >=
        Math.max(stallAfterMs, OVERRUN * (this.#byUrn.get(message.urn)?.longestMs ?? 0))
    );
    const { messageId, atMs, otherAtMs } = this.#failed;
    return {
      failures: this.#highest("failures", 2 ** -20),
      longestMs: this.#highest("longestMs", MIN_LONG_MS),
      // The messages of a batch share a slot.
      hung: new Set(hung.map((one) => one.run?.call ?? one)).size,
      ...(nowMs - atMs < RECENT_MS &&
        { onlyFailing: nowMs - otherAtMs < RECENT_MS ? null : cutText(messageId) }),
      waitedMs: this.#waitedMs,
      urns: this.#urns(unixMs - nowMs),
      ...(released.length > 0 && { released }),
      ...(deferred.length > 0 && { deferred }),
    };
  }

  #urns(offsetMs: number): UrnWork[] {
    const all = [...this.#byUrn].map(([urn, runs]) => ({ urn, ...runs })).sort(byTrouble);
    return all.slice(0, MAX_ROW_URNS).map((
      { urn, handled, handledAtMs, failed, durationsMs, lastError },
    ) => ({
      urn: cutText(urn),
      handled,
      ...(handledAtMs !== undefined && { handledAtMs: Math.round(handledAtMs + offsetMs) }),
      failed,
      ...(durationsMs.length > 0 && { typicalMs: +medianOf(durationsMs)!.toPrecision(3) }),
      ...(lastError &&
        { lastError: { ...lastError, atMs: Math.round(lastError.atMs + offsetMs) } }),
    }));
  }

  #highest(field: "failures" | "longestMs", least: number): [string, number][] {
    return [...this.#byUrn].filter(([, runs]) => runs[field] >= least)
      .sort(([, a], [, b]) => b[field] - a[field]).slice(0, MAX_NAMED)
      .map(([urn, runs]) => [cutText(urn), +runs[field].toPrecision(3)]);
  }
}

function waitOf({ delivery, startedAtMs }: Active, offsetMs: number): number | undefined {
  const meta = orUndefined(() => JSON.parse(decodeWindow(delivery.body)).meta);
  const sinceMs: unknown = meta?.[DUE_MEMBER] ?? meta?.created_at;
  return typeof sinceMs === "number" ? Math.round(startedAtMs + offsetMs - sinceMs) : undefined;
}
