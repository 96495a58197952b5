/**
 * The settlement policy and the capabilities of Azure Service Bus.
 *
 * @module
 */

import type { Capabilities, SettlementPolicy } from "@bq/core/transport";
import { acceptsPublishes, asQueueName } from "./connecting/entities.ts";

/** The most messages that a worker takes ahead of its handlers. They come with one grant of credit. */
const MAX_PREFETCH = 10;

/**
 * Returns the settlement policy of Service Bus. A retry abandons the lock and sends no copy,
 * because duplicate detection would drop the copy. With dead-lettering off, a message moves to the
 * dead-letter sub-queue.
 *
 * @param options `sessions`: some entity has sessions. A worker then does not prefetch, because
 *   that would lock more sessions.
 * @returns The frozen policy.
 * @internal Exported for the packages of this library.
 */
// Contract: A4, A13–A17, A20.
export function serviceBusPolicy(
  { sessions = false }: { readonly sessions?: boolean } = {},
): SettlementPolicy {
  return Object.freeze({
    broker: "azure-service-bus",
    deadLetterQueue: (queue: string, suffix: string = ".dlq"): string =>
      asQueueName(queue) + suffix,
    originalQueue: "meta",
    // After forwarding, `meta.queue` may be a topic or the queue of another service. But a
    // subscription accepts no publish, so a redrive could not return to it. Contract: C109.
    originalQueueOf: (queue: string) => acceptsPublishes(queue) ? "received" : undefined,
    retry: "possible",
    retryDelay: Object.freeze({ kind: "local" }),
    release: "unbounded",
    poison: Object.freeze({ deletable: true, off: "native", optedOut: "native" }),
    gatedOff: "native",
    exhaustedOff: "native",
    writeFailed: Object.freeze({ kind: "return", localDelayMs: 1_000 }),
    returnCounts: true,
    ...(!sessions && { maxLookAhead: MAX_PREFETCH }),
    shutdown: "return",
    // A return can raise the delivery count too, so the count does not prove that a handler ran.
    brokerCount: "none",
    missingAttempts: "dispatch",
  });
}

/**
 * The capabilities of the transport.
 *
 * @param ordered True when every queue has sessions.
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
