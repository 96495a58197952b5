/**
 * Tells the worker how messages are retried, requeued and dead-lettered on Apache ActiveMQ Artemis.
 *
 * @module
 */

import type { SettlementPolicy } from "@bq/core/transport";

export interface ArtemisPolicyOptions {
  /**
   * True if the broker can schedule messages. If false, the worker delays retries locally.
   *
   * @default {true}
   */
  readonly scheduler?: boolean;
}

/**
 * Returns the settlement policy for Artemis. A retry without a delay uses AMQP's `modified`
 * outcome, which requeues the message and raises its delivery count. A delayed retry publishes a
 * scheduled copy. A message with an invalid envelope (`poison`) or an unsupported schema version
 * (`gated`) is settled immediately. If a copy or a dead letter cannot be published, the worker
 * keeps the message, for which the broker sets no time limit, and retries only the publish.
 *
 * @param options Whether the broker can delay messages.
 * @returns The frozen policy.
 */
// The values follow the rules in `docs/contract/artemis.md`. Contract: X12–X16.
export function artemisPolicy(options: ArtemisPolicyOptions = {}): SettlementPolicy {
  const { scheduler = true } = options;
  return Object.freeze({
    broker: "artemis",
    deadLetterQueue: (queue: string, suffix: string = ".dlq"): string =>
      deadLetterName(queue, suffix),
    originalQueue: "meta", // A dead letter's `original_queue` is the envelope's `meta.queue`.
    // For `address::queue`, `meta.queue` may name only the address, which has other queues too. So
    // a dead letter records the queue that the message was received from.
    originalQueueOf: (queue: string) => ADDRESS_PREFIX.test(queue) ? "received" : undefined,
    retry: "possible",
    retryDelay: Object.freeze({ kind: scheduler ? "native" : "local" }),
    // A scheduled copy needs the right to send, and a queue's filter can discard it.
    defaultBackoff: "local",
    release: "unbounded", // A message that has no handler may be requeued any number of times.
    // The `off`, `optedOut` and `…Off` keys say what happens when there is no dead-letter queue.
    poison: Object.freeze({ deletable: true, off: "drop", optedOut: "drop" }),
    gatedOff: "drop",
    exhaustedOff: "drop",
    writeFailed: Object.freeze({
      kind: "again",
      localDelayMs: 1_000,
      maxLocalDelayMs: 30_000,
      forMs: Infinity, // Keep trying until the worker stops.
    }),
    returnsInPlace: true, // A message requeued before it runs keeps its position and its count.
    maxLookAhead: 1_000, // The prefetch limit.
    shutdown: "return", // Unfinished messages are requeued.
    brokerCount: "beside", // The broker counts deliveries in a header, not in the body.
    missingAttempts: "dispatch", // A body without `attempts` still reaches its handler.
  });
}

/** Matches the prefix of `address::queue`. In Artemis, an address routes messages to its queues. */
const ADDRESS_PREFIX = /^.*::/s;

/**
 * Returns the name of a queue's dead-letter queue. It gets an address of its own, because a second
 * queue on the same address would receive a share of the ordinary messages.
 */
function deadLetterName(queue: string, suffix: string): string {
  return queue.replace(ADDRESS_PREFIX, "") + suffix;
}
