/**
 * Translates a transport's _policy_, which describes its broker, into _choices_, which say how the
 * worker behaves there. Most follow from what a requeue costs: on Redis a requeued message keeps
 * its position, on SQS it uses up a delivery, and Pulsar takes it back only when the consumer
 * closes.
 *
 * Elsewhere in the worker, the policy is read only for settlements (including the dead-letter
 * queue's name) and for warnings.
 *
 * @module
 */

import type { SettlementPolicy } from "../../transports/kit/policy.ts";
import type { CrashCountSource } from "../isolation/verdict.ts";

/** How a worker behaves on one broker. */
export interface Choices {
  /** True if the broker counts each requeue as a delivery, as SQS and Service Bus do. */
  readonly countsRequeues: boolean;
  /** True if requeued messages regain their position only when their consumer closes (Pulsar). */
  readonly requeuesOnClose: boolean;
  /** How to pause. Kafka only stops polling, because leaving the group would cause a rebalance. */
  readonly pause: "unsubscribe" | "stopPolling";
  /**
   * When the worker may subscribe again. If requeued messages keep their position, it waits until
   * the broker has them back, or later messages would overtake them. Pulsar takes them back only
   * when the old consumer closes, so a worker with a single handler waits for that close.
   */
  readonly resubscribe: "atOnce" | "afterRequeues" | "afterClose";
  /** True if a requeue waits for pending receives, whose messages come after the requeued ones. */
  readonly requeueAwaitsReceives: boolean;
  readonly maxPrefetch: number;
  /** The fraction of the prefetch that must be free to justify a receive that only prefetches. */
  readonly refillFraction: number;
  /** What happens to prefetched messages when the handlers become slow. */
  readonly excessPrefetch: "requeue" | "run";
  /**
   * What happens to waiting messages when the worker stops. On SQS and Service Bus they are run,
   * because those brokers would count a requeue as a delivery.
   */
  readonly atStop: "requeue" | "run";
  /** How long a message may wait in the worker. */
  readonly maxWaitMs: number;
  /** How long a message may wait in the worker for a failed dependency. */
  readonly maxDependencyWaitMs: number;
  /**
   * What happens to an unordered message after an HTTP 429, or after it failed as a circuit
   * breaker's trial run, unless `countsRequeues` keeps it in the worker. On Pulsar it is deferred,
   * because a requeued message would not be redelivered until its consumer closes.
   */
  readonly turnedAway: "requeue" | "defer";
  /**
   * Where a message waits for a rate limit: in the worker (`keep`), or at the broker with or
   * without a delay. If the broker counts every delivery, it goes back at most once (`delayOnce`).
   */
  readonly rateLimited: "keep" | "requeue" | "delay" | "delayOnce";
  /** True if every message is ordered, as each Kafka record is within its partition. */
  readonly isAlwaysOrdered: boolean;
  /**
   * True if, on an ordered subscription, later messages wait for a retry, as in an SQS FIFO group
   * or a Service Bus session.
   */
  readonly retryKeepsOrder: boolean;
  /** True if services usually read a shared topic, and so get types that they do not need. */
  readonly sharesTopics: boolean;
  /** True if the broker cannot retry, so that the worker runs all attempts itself. */
  readonly retriesInPlace: boolean;
  /**
   * What the worker requeues before it runs a _suspect_, a message that may have crashed a worker:
   * everything that waits after the suspect, or only the other suspects.
   */
  readonly isolation: "requeueAll" | "requeueSuspects";
  /** True if the worker stays subscribed before a suspect runs. SQS cannot cancel a long poll. */
  readonly isolationAwaitsPolls: boolean;
  /** Where the broker counts deliveries that were never settled, which are evidence of crashes. */
  readonly crashCountSource: CrashCountSource;
  /** True if the broker keeps a message that is out of attempts, even with dead-lettering off. */
  readonly keepsExhausted: boolean;
  /** True if a body without `attempts` is poison (not a valid envelope). */
  readonly needsAttempts: boolean;
  /** True if a non-finite number or a lone surrogate makes a body poison, even outside `data`. */
  readonly validatesAll: boolean;
}

export function choicesOf(policy: SettlementPolicy): Choices {
  const requeuesInPlace = policy.returnsInPlace === true;
  const returnCounts = policy.returnCounts === true;
  const staysSubscribed = policy.staysWhenPaused === true;
  const leavesUnsettled = policy.shutdown === "leave";
  const canDelay = policy.retryDelay.kind === "native";
  return {
    countsRequeues: returnCounts,
    requeuesOnClose: requeuesInPlace && leavesUnsettled,
    pause: staysSubscribed ? "stopPolling" : "unsubscribe",
    resubscribe: !requeuesInPlace ? "atOnce" : leavesUnsettled ? "afterClose" : "afterRequeues",
    requeueAwaitsReceives: requeuesInPlace && !staysSubscribed,
    maxPrefetch: policy.maxLookAhead ?? 0,
    refillFraction: returnCounts ? 1 : 1 / 4,
    excessPrefetch: requeuesInPlace && !staysSubscribed ? "requeue" : "run",
    atStop: returnCounts ? "run" : "requeue",
    // A `maxHoldMs` of 0 marks pushed messages, such as a webhook's. `??` keeps the 0, so that they
    // never wait for a dependency. `||` drops it, because their other waits are bounded elsewhere.
    maxWaitMs: policy.maxHoldMs || Infinity,
    maxDependencyWaitMs: policy.maxHoldMs ?? Infinity,
    turnedAway: leavesUnsettled ? "defer" : "requeue",
    rateLimited: returnCounts ? (canDelay ? "delayOnce" : "keep") : canDelay ? "delay" : "requeue",
    isAlwaysOrdered: policy.retryDelay.kind === "tiers",
    retryKeepsOrder: returnCounts,
    sharesTopics: staysSubscribed || (requeuesInPlace && leavesUnsettled),
    retriesInPlace: policy.retry === "impossible",
    isolation: requeuesInPlace ? "requeueAll" : "requeueSuspects",
    isolationAwaitsPolls: policy.pollsOutlast === true,
    crashCountSource: policy.brokerCount,
    keepsExhausted: policy.exhaustedOff === "native",
    needsAttempts: policy.missingAttempts === "poison",
    validatesAll: policy.poisonBeyondData === true,
  };
}
