/**
 * The settlement policy of Apache ActiveMQ Artemis.
 *
 * @module
 */

import type { SettlementPolicy } from "@bq/core/transport";

/**
 * Options of {@linkcode artemisPolicy}.
 *
 * @internal Exported for the packages of this library.
 */
export interface ArtemisPolicyOptions {
  /**
   * True when the broker can schedule messages. Without it the worker delays retries locally.
   *
   * @default {true}
   */
  readonly scheduler?: boolean;
}

/**
 * Returns the settlement policy of Artemis. A retry without a delay is a `modified` outcome that
 * raises the delivery count, and a delayed retry is a scheduled copy. Poison and gated messages are
 * settled immediately. If a write fails, the worker keeps the message, for which the broker sets no
 * time limit, and writes again without running the handler again.
 *
 * @param options `scheduler`: the broker can delay messages.
 * @returns The frozen policy.
 * @internal Exported for the packages of this library.
 */
// Contract: the table in docs/contract/artemis.md, X12–X16.
export function artemisPolicy(options: ArtemisPolicyOptions = {}): SettlementPolicy {
  const { scheduler = true } = options;
  return Object.freeze({
    broker: "artemis",
    deadLetterQueue: (queue: string, suffix: string = ".dlq"): string =>
      deadLetterName(queue, suffix),
    originalQueue: "meta",
    // `meta.queue` may name the address, which has other queues too.
    originalQueueOf: (queue: string) => ADDRESS.test(queue) ? "received" : undefined,
    retry: "possible",
    retryDelay: Object.freeze({ kind: scheduler ? "native" : "local" }),
    release: "unbounded",
    poison: Object.freeze({ deletable: true, off: "drop", optedOut: "drop" }),
    gatedOff: "drop",
    exhaustedOff: "drop",
    writeFailed: Object.freeze({
      kind: "again",
      localDelayMs: 1_000,
      maxLocalDelayMs: 30_000,
      forMs: Infinity,
    }),
    returnsInPlace: true,
    maxLookAhead: 1_000,
    shutdown: "return",
    brokerCount: "beside",
    missingAttempts: "dispatch",
  });
}

/** Separates the address from the queue. */
const ADDRESS = /^.*::/s;

/**
 * The dead-letter queue of a queue. It is an address of its own: a second queue on the same address
 * would get a part of the messages.
 *
 * @param queue The queue; `address::queue` for one on an address of another name.
 * @param suffix Text after the name.
 */
function deadLetterName(queue: string, suffix: string): string {
  return queue.replace(ADDRESS, "") + suffix;
}
