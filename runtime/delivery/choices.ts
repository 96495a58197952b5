/**
 * Turns the policy of a transport into the choices of a worker.
 * Besides this file, only the decision of a settlement and the warnings of a start read a policy.
 *
 * @module
 */

import type { SettlementPolicy } from "../../transports/kit/policy.ts";
import type { CrashCount } from "../isolation/verdict.ts";

/** How a worker behaves on one broker. Times are milliseconds. */
export interface Choices {
  /** How a pause reaches the broker. Kafka only stops polling, because leaving its group would rebalance it. */
  readonly pause: "unsubscribe" | "stopPolling";
  /**
   * When a new subscription may begin. Where requeued messages keep their place, they must be back first, or later
   * ones would pass them. Pulsar takes them back only when the old consumer closes, which matters to a single handler.
   */
  readonly resubscribe: "atOnce" | "afterRequeues" | "afterClose";
  /** True when a requeue first waits for the open receives, whose messages belong behind the requeued ones. */
  readonly requeueAwaitsReceives: boolean;
  /** The most messages to prefetch, and the share of them for which a receive is worth its request. */
  readonly maxPrefetch: number;
  readonly refillShare: number;
  /** What becomes of prefetched messages when the handlers turn slow. */
  readonly excessPrefetch: "requeue" | "run";
  /** What becomes of waiting messages at a stop. SQS and Service Bus would count a requeue as a delivery. */
  readonly atStop: "requeue" | "run";
  /** The time for which a message may wait in the worker, and for which it may wait for a failed dependency. */
  readonly maxWaitMs: number;
  readonly maxDependencyWaitMs: number;
  /**
   * Where a message without an order waits after a 429 or a failed probe. Pulsar would not deliver a requeued one
   * before its consumer closes, so there it is deferred.
   */
  readonly turnedAway: "keep" | "requeue" | "defer";
  /** Where a message waits for a rate limit. Where each delivery counts, it goes to the broker at most once. */
  readonly rateLimited: "keep" | "requeue" | "delay" | "delayOnce";
  /** True when every message has a place to lose, as each record of Kafka has in its partition. */
  readonly ordersAll: boolean;
  /** True when an ordered subscription waits for a retry, as an SQS FIFO group and a Service Bus session do. */
  readonly retryKeepsOrder: boolean;
  /** What the worker requeues before it runs a suspect: all that waits behind it, or only the other suspects. */
  readonly isolation: "requeueAll" | "requeueSuspects";
  /** True when the worker keeps its subscription before it runs a suspect, because SQS cannot withdraw an open long poll. */
  readonly isolationAwaitsPolls: boolean;
  readonly crashCountSource: CrashCount;
  /** True when the broker keeps a message that has used its attempts, even without our dead-letter queue. */
  readonly keepsExhausted: boolean;
  /** True when a body is poison without `attempts`, and with a bad number or surrogate outside `data`. */
  readonly needsAttempts: boolean;
  readonly validatesAll: boolean;
}

/** Returns the choices for a policy. */
export function choicesOf(policy: SettlementPolicy): Choices {
  const inPlace = policy.returnsInPlace === true;
  const counts = policy.returnCounts === true;
  const stays = policy.staysWhenPaused === true;
  const leaves = policy.shutdown === "leave";
  const delays = policy.retryDelay.kind === "native";
  return {
    pause: stays ? "stopPolling" : "unsubscribe",
    resubscribe: !inPlace ? "atOnce" : leaves ? "afterClose" : "afterRequeues",
    requeueAwaitsReceives: inPlace && !stays,
    maxPrefetch: policy.maxLookAhead ?? 0,
    refillShare: counts ? 1 : 1 / 4,
    excessPrefetch: inPlace && !stays ? "requeue" : "run",
    atStop: counts ? "run" : "requeue",
    // Pushed work has 0: it cannot wait for a dependency, and has other bounds for the rest.
    maxWaitMs: policy.maxHoldMs || Infinity,
    maxDependencyWaitMs: policy.maxHoldMs ?? Infinity,
    turnedAway: counts ? "keep" : leaves ? "defer" : "requeue",
    rateLimited: counts ? (delays ? "delayOnce" : "keep") : delays ? "delay" : "requeue",
    ordersAll: policy.retryDelay.kind === "tiers",
    retryKeepsOrder: counts,
    isolation: inPlace ? "requeueAll" : "requeueSuspects",
    isolationAwaitsPolls: policy.pollsOutlast === true,
    crashCountSource: policy.brokerCount,
    keepsExhausted: policy.exhaustedOff === "native",
    needsAttempts: policy.missingAttempts === "poison",
    validatesAll: policy.poisonBeyondData === true,
  };
}
