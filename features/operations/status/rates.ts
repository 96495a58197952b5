/**
 * Computes how many messages a queue handles and fails per minute. A rate limit may admit a whole
 * period's messages in one burst, so under a limit the average covers whole periods.
 *
 * @module
 */

import { KEPT_MS, type MinuteCount } from "../../companion/mod.ts";
import type { FoundWorker } from "../reading/workers.ts";
import { type Attempts, RECENT_MINUTES, sumRecentAttempts } from "./recent.ts";

const MINUTE_MS = 60_000;
/** A limit with a period up to this admits bursts too small to disturb the current rates. */
const MAX_SMOOTH_PERIOD_MS = 10_000;
/** The shortest span of an average under a rate limit. */
const MIN_LIMITED_SPAN_MS = 3 * MINUTE_MS;

/**
 * Returns a queue's rates per minute, to one decimal place.
 *
 * @param recentMinutes The counts of the last `RECENT_MINUTES`.
 * @param readMinutes Reads the counts of more minutes, for a limit with a long period.
 */
export async function ratesPerMinute(
  workers: readonly FoundWorker[],
  recentMinutes: readonly MinuteCount[],
  readMinutes: (lastMinutes: number) => Promise<readonly MinuteCount[]>,
  nowMs: number,
): Promise<Attempts> {
  const limitPeriodMs = Math.max(0, ...workers.map(({ recent }) => recent.limitPeriodMs ?? 0));
  if (limitPeriodMs <= MAX_SMOOTH_PERIOD_MS) return currentRates(recentMinutes, nowMs);
  const periodMs = Math.min(limitPeriodMs, KEPT_MS - MINUTE_MS);
  const spanMinutes = Math.round(Math.ceil(MIN_LIMITED_SPAN_MS / periodMs) * periodMs / MINUTE_MS);
  const minutes = spanMinutes < RECENT_MINUTES ? recentMinutes : await readMinutes(spanMinutes + 1);
  // The current minute may or may not have had its burst, so it is left out.
  const endMs = nowMs - nowMs % MINUTE_MS;
  const startMs = endMs - spanMinutes * MINUTE_MS;
  const counted = minutes.filter(({ minuteMs }) => minuteMs >= startMs && minuteMs < endMs);
  if (counted.length === 0) return currentRates(recentMinutes, nowMs);
  // Work may have begun during the span. Then only the periods since that time count.
  const workedMs = Math.ceil((endMs - counted[0]!.minuteMs) / periodMs) * periodMs;
  const handled = counted.reduce((sum, { handled }) => sum + handled, 0);
  const failed = counted.reduce((sum, { failed }) => sum + failed, 0);
  return toRates({ handled, failed }, Math.min(workedMs, endMs - startMs));
}

/** Averages over the current and the previous minute. */
function currentRates(minutes: readonly MinuteCount[], nowMs: number): Attempts {
  return toRates(sumRecentAttempts(minutes, nowMs, 0), MINUTE_MS + nowMs % MINUTE_MS);
}

function toRates({ handled, failed }: Attempts, spanMs: number): Attempts {
  const toRate = (count: number): number => Math.round(10 * count * MINUTE_MS / spanMs) / 10;
  return { handled: toRate(handled), failed: toRate(failed) };
}
