/**
 * Defines RabbitMQ's settlement policy: the rules from which the worker decides how to retry,
 * requeue, dead-letter or drop a message on this broker. `SettlementPolicy` documents each field.
 *
 * @module
 */

import type { SettlementPolicy } from "@bq/core/transport";
import { MAX_DELAY_MS, roundUpDelay } from "./publishing/delays.ts";

/**
 * How long the worker may hold a delivery: 15 minutes. The broker closes the channel if a delivery
 * stays unsettled for 30 minutes (`consumer_timeout`), and that includes the handler's run time.
 */
const MAX_UNSETTLED_MS = 900_000;

/** Maximum number of messages that a worker prefetches, in addition to those being handled. */
const MAX_PREFETCH = 1_000;

export interface RabbitmqPolicyOptions {
  /**
   * True if the broker can delay a message, through delay queues or a delay exchange. If false,
   * as with `queues: "leave"` and no delay exchange, the message waits in the worker instead.
   *
   * @default {true}
   */
  readonly brokerDelays?: boolean;
  /**
   * True if messages are delayed by a delay exchange, which needs no rounding. If false, they wait
   * in delay queues, which offer only a fixed set of delays.
   *
   * @default {false}
   */
  readonly delayExchange?: boolean;
  /**
   * True if a worker may prefetch messages, and adjust how many. Each adjustment replaces the
   * consumer, which would hand a queue with a single active consumer to another worker.
   *
   * @default {true}
   */
  readonly looksAhead?: boolean;
}

/**
 * Returns RabbitMQ's settlement policy.
 *
 * A retry publishes a copy of the message, and acknowledges the original once the copy is
 * confirmed. If a copy or a dead letter cannot be published, the worker keeps the delivery and
 * tries again, because a requeue raises the delivery count on a quorum queue. A poison (invalid)
 * message that is not dead-lettered is republished byte for byte, with its attempts counted in the
 * header `x-attempts`.
 *
 * @param options How the broker delays messages, and whether the worker may prefetch.
 * @returns The frozen policy.
 */
// This implements the rules in docs/contract/rabbitmq.md. Contract: Q7–Q14.
export function rabbitmqPolicy(
  { brokerDelays = true, delayExchange = false, looksAhead = true }: RabbitmqPolicyOptions = {},
): SettlementPolicy {
  return Object.freeze({
    broker: "rabbitmq",
    deadLetterQueue: (queue: string, suffix: string = ".dlq"): string => queue + suffix,
    originalQueue: "meta", // A dead letter names the envelope's `meta.queue` as its origin.
    retry: "possible",
    retryDelay: Object.freeze(
      !brokerDelays
        ? { kind: "local" }
        : delayExchange
        ? { kind: "native", maxMs: MAX_DELAY_MS }
        : { kind: "native", maxMs: MAX_DELAY_MS, waitsMs: roundUpDelay },
    ),
    release: "unbounded", // A message that has no handler may be requeued any number of times.
    // `off` and `optedOut` are the two ways in which dead-lettering can be disabled.
    poison: Object.freeze({ deletable: true, off: "retry", optedOut: "retry" }),
    exhaustedOff: "drop", // Applies after the last attempt, if dead-lettering is off.
    writeFailed: Object.freeze({
      kind: "again",
      localDelayMs: 1_000,
      maxLocalDelayMs: 30_000,
      forMs: MAX_UNSETTLED_MS,
    }),
    maxHoldMs: MAX_UNSETTLED_MS,
    returnsInPlace: true, // Requeueing an unstarted message keeps its position and its attempts.
    ...(looksAhead && { maxLookAhead: MAX_PREFETCH }),
    shutdown: "return", // Unfinished messages are requeued.
    brokerCount: "beside", // The broker counts deliveries outside the body.
    missingAttempts: "dispatch", // A body without `attempts` still goes to its handler.
  });
}
