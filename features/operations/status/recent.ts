/**
 * Sums up what the workers of a queue have reported of the last minutes.
 *
 * @module
 */

import type { MinuteCount } from "../../companion/mod.ts";
import { medianOf, OVERRUN, RECENT_MS } from "../../companion/workers/worker_row.ts";
import type { FoundWorker } from "../reading/workers.ts";

/** The minutes that a status looks at. */
export const RECENT_MINUTES: number = RECENT_MS / 60_000;

const MINUTE_MS = 60_000;
/** So many attempts give a fair share. */
const ENOUGH_ATTEMPTS = 40;

/** Handlers that have returned, and those that have thrown. */
export type Attempts = Pick<MinuteCount, "handled" | "failed">;

/** Returns the mean of a minute over the last whole minute and the current one, to one decimal. */
export function perMinuteOf(minutes: readonly MinuteCount[], nowMs: number): Attempts {
  const spanMs = MINUTE_MS + nowMs % MINUTE_MS;
  const { handled, failed } = attemptsOf(minutes, nowMs, 0);
  const mean = (count: number): number => Math.round(10 * count * MINUTE_MS / spanMs) / 10;
  return { handled: mean(handled), failed: mean(failed) };
}

/** Returns the attempts of the same time. On a quiet queue it adds earlier minutes until there are enough. */
export function attemptsOf(
  minutes: readonly MinuteCount[],
  nowMs: number,
  enough: number = ENOUGH_ATTEMPTS,
): Attempts {
  const sum = { handled: 0, failed: 0 };
  for (const { minuteMs, handled, failed } of minutes.toReversed()) {
    // A good stretch of successes ends an incident, however many failures came before.
    const isEnough = sum.handled + sum.failed >= (sum.failed === 0 ? enough / 2 : enough);
    if (minuteMs <= nowMs - 2 * MINUTE_MS && isEnough) break;
    sum.handled += handled;
    sum.failed += failed;
  }
  return sum;
}

/** Returns true when all recent failures are the attempts of one message. */
export function isOneMessage(workers: readonly FoundWorker[]): boolean {
  const ids = new Set(workers.map(({ recent }) => recent ? recent.onlyFailing : null));
  ids.delete(undefined);
  return ids.size === 1 && !ids.has(null);
}

/** Returns the URN that has failed most. Workers of 0.5.0 do not report it. */
export function mostFailing(workers: readonly FoundWorker[]): string | undefined {
  const sums = new Map<string, number>();
  for (const [urn, weight] of workers.flatMap(({ recent }) => recent?.failures ?? [])) {
    sums.set(urn, (sums.get(urn) ?? 0) + weight);
  }
  return [...sums].sort(([, a], [, b]) => b - a)[0]?.[0];
}

/** Returns the time that a handler of a URN may take, by the long runs that any of the workers has finished. */
export function usualMs(workers: readonly FoundWorker[], urn: string): number {
  const runs = workers.flatMap(({ recent }) => recent?.longestMs ?? []);
  return OVERRUN * Math.max(0, ...runs.filter(([other]) => other === urn).map(([, ms]) => ms));
}

/** Returns true when a worker only runs jobs that are known to take this long. An explicit `stallAfterMs` knows better. */
export function runsLongJobs(
  { running, recent, seenAtMs }: FoundWorker,
  all: readonly FoundWorker[],
): boolean {
  // A job that has just begun counts too, because the stall ends up to a second later.
  const long = running
    .map(({ urn, sinceMs, progressAtMs }) => ({ urn, forMs: seenAtMs - (progressAtMs ?? sinceMs) }))
    .filter(({ urn, forMs }) => forMs >= MINUTE_MS / 2 || usualMs(all, urn) > MINUTE_MS);
  return recent !== undefined && !recent.hasStallLimit && long.length > 0 &&
    long.every(({ urn, forMs }) => forMs < usualMs(all, urn));
}

/** Returns true when a worker runs a job that has lately reported new progress, and that a message may wait behind. */
export function showsProgress({ running, seenAtMs }: FoundWorker): boolean {
  return running.some(({ progressAtMs = -Infinity }) => seenAtMs - progressAtMs < MINUTE_MS);
}

/** Returns the age of the backlog by the messages that the workers started last, for a broker that cannot tell it. */
export function sampledAgeMs(workers: readonly FoundWorker[]): number | null {
  return medianOf(workers.flatMap(({ recent }) => recent?.waitedMs ?? [])) ?? null;
}
