/**
 * Derives the measures that `status.ts` needs from the recent reports of a queue's workers:
 * attempts, failures, and how long handlers are expected to run.
 *
 * @module
 */

import type { MinuteCount } from "../../companion/mod.ts";
import { HUNG_FACTOR, medianOf, RECENT_MS } from "../../companion/workers/worker_row.ts";
import type { FoundWorker } from "../reading/workers.ts";

/** How many minutes of history a status considers. */
export const RECENT_MINUTES: number = RECENT_MS / 60_000;

const MINUTE_MS = 60_000;
/** The number of attempts needed for a meaningful failure rate. */
const MIN_ATTEMPTS_FOR_RATE = 40;

/** How many handlers returned (`handled`) and how many threw (`failed`). */
export type Attempts = Pick<MinuteCount, "handled" | "failed">;

/**
 * Sums the attempts of the current and the previous minute. On a quiet queue, it adds earlier
 * minutes until it has `minAttempts` attempts, or half as many without any failure.
 */
export function sumRecentAttempts(
  minutes: readonly MinuteCount[],
  nowMs: number,
  minAttempts: number = MIN_ATTEMPTS_FOR_RATE,
): Attempts {
  const sum = { handled: 0, failed: 0 };
  for (const { minuteMs, handled, failed } of minutes.toReversed()) {
    // A long enough run of successes ends an incident, however many failures came before it.
    const isEnough = sum.handled + sum.failed >= (sum.failed === 0 ? minAttempts / 2 : minAttempts);
    if (minuteMs <= nowMs - 2 * MINUTE_MS && isEnough) break;
    sum.handled += handled;
    sum.failed += failed;
  }
  return sum;
}

/** Returns true if all recent failures are attempts of the same message. */
export function isOneMessageFailing(workers: readonly FoundWorker[]): boolean {
  // `onlyFailing` is the id of a worker's only failing message, or undefined if nothing has failed.
  // Null means that several messages have failed.
  const failingIds = new Set(workers.map(({ recent }) => recent.onlyFailing));
  failingIds.delete(undefined);
  return failingIds.size === 1 && !failingIds.has(null);
}

/** Returns the URN (message type) that has failed most lately. */
export function mostFailingUrn(workers: readonly FoundWorker[]): string | undefined {
  const weightByUrn = new Map<string, number>();
  for (const [urn, weight] of workers.flatMap(({ recent }) => recent.failures)) {
    weightByUrn.set(urn, (weightByUrn.get(urn) ?? 0) + weight);
  }
  return [...weightByUrn].sort(([, a], [, b]) => b - a)[0]?.[0];
}

/**
 * Returns how long a handler for `urn` may run before it is suspicious: a multiple of the longest
 * successful run on any of the workers. Returns 0 if none has reported a long run.
 */
export function maxRunMs(workers: readonly FoundWorker[], urn: string): number {
  const runs = workers.flatMap(({ recent }) => recent.longestMs);
  return HUNG_FACTOR * Math.max(0, ...runs.filter(([other]) => other === urn).map(([, ms]) => ms));
}

/**
 * Returns true if a worker that looks stuck is only running jobs that are known to take this long.
 * Always false if the worker sets `stallAfterMs`, because an explicit limit overrides the estimate.
 */
export function runsLongJobs(
  { running, recent, seenAtMs }: FoundWorker,
  workers: readonly FoundWorker[],
): boolean {
  // Consider the jobs that have gone half a minute without progress, and those whose URN is usually
  // slow. The latter count even if they have just started, because a stall can still be reported
  // for up to a second after it has cleared.
  const longJobs = running
    .map(({ urn, sinceMs, progressAtMs }) => ({ urn, forMs: seenAtMs - (progressAtMs ?? sinceMs) }))
    .filter(({ urn, forMs }) => forMs >= MINUTE_MS / 2 || maxRunMs(workers, urn) > MINUTE_MS);
  return !recent.hasStallLimit && longJobs.length > 0 &&
    longJobs.every(({ urn, forMs }) => forMs < maxRunMs(workers, urn));
}

/**
 * Returns true if one of the worker's running jobs has reported new progress in the last minute. A
 * ready message may just be waiting for such a job to finish.
 */
export function showsProgress({ running, seenAtMs }: FoundWorker): boolean {
  return running.some(({ progressAtMs = -Infinity }) => seenAtMs - progressAtMs < MINUTE_MS);
}

/**
 * Estimates the backlog's age for a broker that cannot report it. Each worker reports how long its
 * latest first attempt had waited in the queue, and the estimate is the median.
 */
export function sampledAgeMs(workers: readonly FoundWorker[]): number | null {
  return medianOf(workers.flatMap(({ recent }) => recent.waitedMs ?? [])) ?? null;
}
