/**
 * Describes Redis to the broker-independent code: how a worker retries, requeues and dead-letters
 * messages in each storage layout, and the settings of the companion, which stores timers
 * (scheduled messages).
 *
 * @module
 */

import type { CompanionSupport, SettlementPolicy } from "@bq/core/transport";

export interface RedisPolicyOptions {
  /** The storage layout: `legacy` uses lists, and `zset` is Laravel's layout with sorted sets. */
  readonly layout: "legacy" | "zset";
}

/**
 * Returns the settlement policy for Redis. A poison message (an invalid envelope) is always
 * dead-lettered, even if dead-lettering is off. Queue names in the policy have no key prefix; the
 * transport adds it in the zset layout.
 *
 * @param options The layout. With `zset`, Redis delays retries, and bodies must have `attempts`.
 *   With `legacy`, the worker waits out a delay itself.
 * @returns The frozen policy.
 */
// The values come from the rules in docs/contract/redis.md. Contract: R50, R76, R78.
export function redisPolicy(options: RedisPolicyOptions): SettlementPolicy {
  const isZset = options.layout === "zset";
  return Object.freeze({
    broker: `redis-${options.layout}`,
    deadLetterQueue: (queue: string, suffix: string = ".dlq"): string => queue + suffix,
    originalQueue: "meta",
    retry: "possible",
    retryDelay: Object.freeze({ kind: isZset ? "native" : "local" }),
    release: "unbounded",
    // `off` and `optedOut` are the two ways in which dead-lettering can be disabled.
    poison: Object.freeze({ deletable: false, off: "deadLetter", optedOut: "deadLetter" }),
    exhaustedOff: "drop", // Applies after the last attempt, if dead-lettering is off.
    writeFailed: Object.freeze({ kind: "leave", localDelayMs: 0 }),
    // Requeuing a message that has not started keeps its position, and uses no attempt.
    returnsInPlace: true,
    // An acknowledgement removes only its own reservation, and never another worker's.
    acceptsLateAck: true,
    maxLookAhead: 1_000,
    shutdown: "return",
    // On `zset`, a script counts each delivery by incrementing `attempts` in the JSON body. So a
    // body is poison if it has no `attempts`, or any part that the script could not re-encode.
    brokerCount: isZset ? "body" : "none",
    missingAttempts: isZset ? "poison" : "dispatch",
    poisonBeyondData: isZset,
  });
}

/**
 * Returns the companion's settings for this transport. Timers are kept apart by prefix. The default
 * prefix counts as none, so that both layouts share their timers, and a switch strands none.
 */
export function companionSupport(
  { layout, prefix }: RedisPolicyOptions & { readonly prefix: string },
): CompanionSupport {
  return {
    prefix: prefix === "queues:" ? "" : prefix,
    // `zset` delays messages in whole seconds, so a shorter delay needs a timer.
    ...(layout === "zset" && { delayStepMs: 1_000 }),
  };
}
