/**
 * Describes Azure Service Bus to the worker: how to retry, requeue and dead-letter its messages
 * (the settlement policy), and which features it supports (the capabilities).
 *
 * `MaxDeliveryCount` also limits the requeues of `onUnknownUrn: "release"`. With dead-lettering
 * off, a message whose copy is rejected as too large goes to the sub-queue. If a dead letter cannot
 * be sent, the worker abandons the message.
 *
 * @module
 */

import type { Capabilities, SettlementPolicy } from "@bq/core/transport";
import { acceptsPublishes, asQueueName } from "./connecting/entities.ts";

/**
 * Maximum number of messages that a worker prefetches. They are requested together, with one grant
 * of AMQP link credit.
 */
const MAX_PREFETCH = 10;

/**
 * Returns the settlement policy of Service Bus. A retry abandons (requeues) the message instead of
 * publishing a copy, because duplicate detection would drop the copy. With dead-lettering off, a
 * failed message moves to the service's own dead-letter sub-queue.
 *
 * @param options Set `sessions` if any queue, topic or subscription uses sessions. The worker then
 *   does not prefetch, because that would lock additional sessions.
 * @returns The frozen policy.
 */
// The rules for retries, dead letters and unknown URNs. Contract: A4, A13–A17, A20.
export function serviceBusPolicy(
  { sessions = false }: { readonly sessions?: boolean } = {},
): SettlementPolicy {
  return Object.freeze({
    broker: "azure-service-bus",
    deadLetterQueue: (queue: string, suffix: string = ".dlq"): string =>
      asQueueName(queue) + suffix,
    originalQueue: "meta",
    // A dead letter names the queue that a redrive sends it back to. After auto-forwarding,
    // `meta.queue` may be a topic or another service's queue, so use the receiving queue. A topic's
    // subscription accepts no publishes, so there `meta.queue` is kept. Contract: C109.
    originalQueueOf: (queue: string) => acceptsPublishes(queue) ? "received" : undefined,
    retry: "possible",
    retryDelay: Object.freeze({ kind: "local" }),
    release: "unbounded",
    // `native` is the sub-queue. The rules that end in `Off` apply when dead-lettering is off.
    poison: Object.freeze({ deletable: true, off: "native", optedOut: "native" }),
    gatedOff: "native",
    exhaustedOff: "native",
    // `return` means requeue, and `returnCounts` says that a requeue counts as a delivery.
    writeFailed: Object.freeze({ kind: "return", localDelayMs: 1_000 }),
    returnCounts: true,
    ...(!sessions && { maxLookAhead: MAX_PREFETCH }),
    shutdown: "return",
    // A requeue can raise the delivery count too, so the count does not prove that a handler ran.
    brokerCount: "none",
    missingAttempts: "dispatch",
  });
}

/**
 * Returns the transport's capabilities.
 *
 * @param ordered True if every queue uses sessions, so that messages are ordered by key.
 */
export function serviceBusCapabilities(ordered: boolean): Capabilities {
  return Object.freeze({
    headers: true,
    publishDelay: Object.freeze({ kind: "native" }),
    order: ordered ? "key" : "none",
    keys: true,
    nativeCount: true,
    versionGate: true,
    leases: true,
    peek: true,
    size: true,
  });
}
