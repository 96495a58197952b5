/**
 * Tells the worker how to retry, requeue and dead-letter messages on Apache Pulsar. Also has the
 * helpers for topic names and subscription types that those rules need.
 *
 * @module
 */

import type { SettlementPolicy } from "@bq/core/transport";

/** Pulsar's subscription types, spelled as in `pulsar-client`. */
export type PulsarSubscriptionType = "Exclusive" | "Failover" | "Shared" | "KeyShared";

export interface PulsarPolicyOptions {
  /** Decides who delays a retry: the broker on `Shared` and `KeyShared`, otherwise the worker. */
  readonly subscriptionType: PulsarSubscriptionType;
}

/**
 * All partitions of a topic share one dead-letter topic, in the same tenant and namespace.
 * Contract: G34.
 */
function pulsarDeadLetterQueue(queue: string, suffix: string = ".dlq"): string {
  return withoutPartition(queue) + suffix;
}

/** True if the broker can delay and redeliver individual messages on this type. Contract: P3. */
export function isShared(type: PulsarSubscriptionType): boolean {
  return type === "Shared" || type === "KeyShared";
}

export function withoutPartition(topic: string): string {
  return topic.replace(/-partition-[0-9]+$/, "");
}

/**
 * Returns the settlement policy of Pulsar. A retry publishes a copy to the same topic, then
 * acknowledges the original. A message with an unknown URN is requeued the same way, so the number
 * of its requeues is limited. Only Shared and Key_Shared subscriptions have delayed delivery; on
 * the other types the worker waits out the delay itself.
 *
 * @param options `subscriptionType`: the type of the subscription.
 * @returns The frozen policy.
 */
// Contract: P11–P18.
export function pulsarPolicy(options: PulsarPolicyOptions): SettlementPolicy {
  const canDelay = isShared(options.subscriptionType);
  return Object.freeze({
    broker: canDelay ? "pulsar" : "pulsar-ordered",
    deadLetterQueue: pulsarDeadLetterQueue,
    originalQueue: "meta",
    retry: "possible",
    retryDelay: Object.freeze({ kind: canDelay ? "native" : "local" }),
    release: "counted",
    // A _poison_ message has an invalid body. If dead-lettering is off, it is retried.
    poison: Object.freeze({ deletable: true, off: "retry", optedOut: "drop" }),
    // If dead-lettering is off, drop a message with an unsupported schema version (_gated_), and a
    // message with no attempts left (_exhausted_).
    gatedOff: "drop",
    exhaustedOff: "drop",
    // If a retry copy or a dead letter cannot be published, requeue the original. It is redelivered
    // after a second, which counts as an attempt on Shared and Key_Shared. There, a message whose
    // dead letter is refused would block its key forever, so a delayed copy replaces it.
    writeFailed: Object.freeze({
      kind: "return",
      localDelayMs: 0,
      ...(canDelay && { copyDelayMs: 30_000 }),
    }),
    // A message that is requeued before its handler starts keeps its position and uses no attempt.
    returnsInPlace: true,
    // The most messages that the worker may prefetch.
    maxLookAhead: 1_000,
    shutdown: "leave",
    // The broker's redelivery count travels as metadata, outside the body.
    brokerCount: "beside",
    missingAttempts: "dispatch",
  });
}
