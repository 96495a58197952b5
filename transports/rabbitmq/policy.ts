/**
 * The settlement policy of RabbitMQ.
 *
 * @module
 */

import type { SettlementPolicy } from "@bq/core/transport";
import { delayFor, MAX_DELAY_MS } from "./publishing/delays.ts";

/** 15 minutes: the broker closes the channel of a delivery that is unsettled for 30 (`consumer_timeout`), the time of the handler included. */
const MAX_UNSETTLED_MS = 900_000;

/** The most messages that a worker takes ahead of its handlers. */
const MAX_PREFETCH = 1_000;

/**
 * Options of {@linkcode rabbitmqPolicy}.
 *
 * @internal Exported for the packages of this library.
 */
export interface RabbitmqPolicyOptions {
  /**
   * True when the broker can delay a message, through delay queues or an exchange. Where nothing may be
   * declared, the worker delays locally.
   *
   * @default {true}
   */
  readonly brokerDelays?: boolean;
  /**
   * True when an exchange delays, for any time, and not delay queues, which have fixed steps.
   *
   * @default {false}
   */
  readonly delayExchange?: boolean;
  /**
   * True when a worker may prefetch messages.
   *
   * @default {true}
   */
  readonly looksAhead?: boolean;
}

/**
 * Returns the settlement policy of RabbitMQ. A retry is a confirmed copy, and a delayed retry waits
 * in a delay queue. If a copy or a dead letter cannot be written, the worker keeps the delivery and
 * tries again, because a requeue raises the delivery count on a quorum queue. A poison message that
 * is not dead-lettered is published again byte for byte, and counted in `x-attempts`.
 *
 * @param options The broker's kind of delay.
 * @returns The frozen policy.
 * @internal Exported for the packages of this library.
 */
// Contract: the table in docs/contract/rabbitmq.md, Q7–Q14.
export function rabbitmqPolicy(
  { brokerDelays = true, delayExchange = false, looksAhead = true }: RabbitmqPolicyOptions = {},
): SettlementPolicy {
  return Object.freeze({
    broker: "rabbitmq",
    deadLetterQueue: (queue: string, suffix: string = ".dlq"): string => queue + suffix,
    originalQueue: "meta",
    retry: "possible",
    retryDelay: Object.freeze(
      !brokerDelays
        ? { kind: "local" }
        : delayExchange
        ? { kind: "native", maxMs: MAX_DELAY_MS }
        : { kind: "native", maxMs: MAX_DELAY_MS, waitsMs: delayFor },
    ),
    release: "unbounded",
    poison: Object.freeze({ deletable: true, off: "retry", optedOut: "retry" }),
    exhaustedOff: "drop",
    writeFailed: Object.freeze({
      kind: "again",
      localDelayMs: 1_000,
      maxLocalDelayMs: 30_000,
      forMs: MAX_UNSETTLED_MS,
    }),
    maxHoldMs: MAX_UNSETTLED_MS,
    returnsInPlace: true,
    ...(looksAhead && { maxLookAhead: MAX_PREFETCH }),
    shutdown: "return",
    brokerCount: "beside",
    missingAttempts: "dispatch",
  });
}
