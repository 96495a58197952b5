/**
 * Computes how long a message waits before it is delivered again, and whether it waits at the
 * broker or in the worker (a _local_ delay). All functions are pure, and times are milliseconds.
 *
 * A _release_ requeues a message unchanged, for example because its URN has no handler. Kafka has
 * _tiers_, retry topics with fixed delays, so there a computed delay is not used.
 *
 * @module
 */

import type { RetryOptions } from "./options.ts";
import type { RetryDelay } from "../../transports/kit/policy.ts";

/**
 * Maximum delay handed to any broker: 100 years, so that now plus the delay stays an exact integer
 * and a valid date everywhere.
 */
export const MAX_DELAY_MS: number = 3_155_760_000_000;

/** The default local delay of a release, on a broker that would redeliver it immediately. */
const RELEASE_PAUSE_MS = 1_000;

/** Where a delay is spent: the worker first waits `localDelayMs`, and then the broker `delayMs`. */
export interface Pace {
  /** The delay at the broker, in whole milliseconds. */
  readonly delayMs: number;
  /** The delay in the worker, in whole milliseconds. */
  readonly localDelayMs: number;
  /** The requested delay. Set only if a limit has shortened it. */
  readonly requestedMs?: number;
}

/**
 * Returns the backoff after a failed attempt: `min(maxMs, baseMs * multiplier^(attempt - 1))`. It
 * is always finite, and is not rounded. Contract: G46, C157–C159.
 *
 * @param retry The resolved backoff options. A `maxMs` of 0 means no limit.
 * @param attempt The number of the failed attempt, from 1.
 * @param random A number of at least 0 and below 1. With `full` jitter, it scales the backoff.
 */
export function retryDelayMs(
  retry: Readonly<Pick<Required<RetryOptions>, "baseMs" | "multiplier" | "maxMs" | "jitter">>,
  attempt: number,
  random: number,
): number {
  if (retry.baseMs === 0) return 0; // The factor may overflow, and 0 * Infinity is NaN.
  const limitMs = retry.maxMs === 0 ? Number.MAX_VALUE : retry.maxMs;
  const backoffMs = Math.min(limitMs, retry.baseMs * retry.multiplier ** (attempt - 1));
  return retry.jitter === "full" ? backoffMs * random : backoffMs;
}

/**
 * Assigns a retry's delay to the broker, or to the worker if the broker cannot delay, and caps it
 * at the corresponding limit. Contract: G47, C161.
 */
export function retryPace(
  requestedMs: number,
  delayMethod: RetryDelay,
  maxLocalDelayMs: number,
): Pace {
  if (delayMethod.kind === "tiers") return { delayMs: 0, localDelayMs: 0 };
  const limitMs = delayMethod.kind === "local"
    ? maxLocalDelayMs
    : delayMethod.maxMs ?? MAX_DELAY_MS;
  const waitMs = Math.min(Math.ceil(requestedMs), limitMs);
  const pace = delayMethod.kind === "local"
    ? { delayMs: 0, localDelayMs: waitMs }
    : { delayMs: waitMs, localDelayMs: 0 };
  return requestedMs > limitMs ? { ...pace, requestedMs } : pace;
}

/**
 * Like `retryPace`, for a release. If the broker cannot delay, a release without a delay still
 * waits a second in the worker, because the message would otherwise be redelivered in a tight loop.
 */
export function releasePace(
  requestedMs: number,
  delayMethod: RetryDelay,
  maxLocalDelayMs: number,
): Pace {
  if (delayMethod.kind === "local" && requestedMs === 0) {
    return { delayMs: 0, localDelayMs: Math.min(RELEASE_PAUSE_MS, maxLocalDelayMs) };
  }
  return retryPace(requestedMs, delayMethod, maxLocalDelayMs);
}

/** Returns how long the broker will actually wait, which can differ from `settlement.delayMs`. */
export function brokerWaitMs(
  settlement: {
    readonly kind: "retry" | "release";
    readonly delayMs: number;
    readonly attempts?: number;
  },
  delayMethod: RetryDelay,
): number {
  // A tier is chosen by the attempt count, so its `waitsMs` takes that count instead of a delay.
  if (delayMethod.kind === "tiers") return delayMethod.waitsMs?.(settlement.attempts ?? 1) ?? 0;
  if (settlement.delayMs <= 0) return 0;
  // This broker cannot delay a redelivery, so the delay belongs to a newly published copy.
  if (delayMethod.kind === "local") return settlement.delayMs;
  return delayMethod.waitsMs?.(settlement.delayMs) ?? settlement.delayMs;
}
