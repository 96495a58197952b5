/**
 * Computes how long a message waits before it is delivered again, and whether it waits at the
 * broker or in the worker (a _local_ delay). All functions are pure, and times are milliseconds.
 *
 * A _release_ requeues a message unchanged, for example because its URN has no handler. Kafka has
 * _tiers_, retry topics with fixed delays, so there a computed delay is not used.
 *
 * @module
 */

import type { Backoff } from "./options.ts";
import type { RetryDelay, SettlementPolicy } from "../../transports/kit/policy.ts";

/**
 * Maximum delay handed to any broker: 100 years, so that now plus the delay stays an exact integer
 * and a valid date everywhere.
 */
export const MAX_DELAY_MS: number = 3_155_760_000_000;

/**
 * The default backoff. A single failure costs only a moment, and the default three attempts still
 * outlast a restart of a database. Each wait is random within its range, so that messages that have
 * failed on the same lock do not meet again.
 */
const FIRST_DEFAULT_WAIT = { minMs: 500, maxMs: 1_000 } as const;
const LATER_DEFAULT_WAIT = { minMs: 27_000, maxMs: 30_000 } as const;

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
  /** True if the local delay is the default backoff, which the user has not asked for. */
  readonly isDefaultWait?: true;
}

/**
 * Returns the backoff after a failed attempt: `min(maxMs, baseMs * multiplier^(attempt - 1))`. It
 * is always finite, and is not rounded. Without `baseMs`, it is the default backoff, capped at
 * `maxMs`. Contract: G46, C157–C159.
 *
 * @param retry The resolved backoff options. A `maxMs` of 0 means no limit.
 * @param attempt The number of the failed attempt, from 1.
 * @param random A number of at least 0 and below 1. With `full` jitter, it scales the backoff.
 *   Otherwise it places a default wait within its range.
 */
export function retryDelayMs(
  retry: Omit<Backoff, "maxLocalDelayMs">,
  attempt: number,
  random: number,
): number {
  if (retry.baseMs === 0) return 0; // The factor may overflow, and 0 * Infinity is NaN.
  const limitMs = retry.maxMs === 0 ? Number.MAX_VALUE : retry.maxMs;
  const { minMs, maxMs } = attempt <= 1 ? FIRST_DEFAULT_WAIT : LATER_DEFAULT_WAIT;
  const defaultMs = retry.jitter === "full" ? maxMs : minMs + (maxMs - minMs) * random;
  const uncappedMs = retry.baseMs === undefined
    ? defaultMs
    : retry.baseMs * retry.multiplier ** (attempt - 1);
  const backoffMs = Math.min(limitMs, uncappedMs);
  return retry.jitter === "full" ? backoffMs * random : backoffMs;
}

/** Returns how a retry is delayed. If the broker cannot retry at all, it waits in the worker. */
export function delayMethodOf({ retry, retryDelay }: SettlementPolicy): RetryDelay {
  return retry === "impossible" ? { kind: "local" } : retryDelay;
}

/** Returns where the backoff after a failed attempt is spent. See `retryDelayMs`. */
export function backoffPace(
  retry: Backoff,
  attempt: number,
  random: number,
  policy: SettlementPolicy,
): Pace {
  const isDefault = retry.baseMs === undefined;
  const delayMethod = isDefault && policy.defaultBackoff === "local"
    ? { kind: "local" } as const
    : delayMethodOf(policy);
  const pace = retryPace(retryDelayMs(retry, attempt, random), delayMethod, retry.maxLocalDelayMs);
  if (!isDefault) return pace;
  // `requestedMs` is left out, because a shortened default deserves no warning.
  const { delayMs, localDelayMs } = pace;
  return { delayMs, localDelayMs, ...(localDelayMs > 0 && { isDefaultWait: true }) };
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
