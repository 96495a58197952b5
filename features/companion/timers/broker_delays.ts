/**
 * Decides whether the broker can provide a delay accurately enough by itself. If it cannot, `Link`
 * (for a publish) or `Retries` stores the message as a _timer_ in the companion instead.
 *
 * A cancelable publish always uses a timer. For other delays, the main cases are:
 *
 * - Redis `legacy`, and Pulsar with `Exclusive` or `Failover`: for every delayed publish, and for
 *   retries of 100 ms or more.
 * - Redis `zset` and SQS, which delay in whole seconds: below a second. SQS also uses one for a
 *   publish beyond 15 minutes or to a FIFO queue, and for a retry beyond 12 hours.
 * - RabbitMQ and Kafka: for a publish that no delay queue or tier (retry topic) matches exactly,
 *   and for a retry that would arrive early or too late.
 * - Service Bus: for retries of 100 ms or more.
 *
 * A retry never uses a timer on a queue that `staysInPlace`: an SQS FIFO queue, or a Service Bus
 * subscription or queue with sessions.
 *
 * @module
 */

import { brokerWaitMs } from "../../../runtime/api/retry.ts";
import type { Decision } from "../../../runtime/delivery/decision.ts";
import type { SettlementPolicy } from "../../../transports/kit/policy.ts";
import type { PublishDelay } from "../../../transports/kit/transport.ts";

/** If the broker cannot delay, the worker waits out a shorter delay instead of storing a timer. */
const MIN_TIMER_MS = 100;

/** The broker's retry may be late by a tenth of the delay, but by no more than this. */
const MAX_LATE_MS = 1_000;

/**
 * Returns true if the broker can accurately delay a publish by `delayMs`.
 *
 * @param stepMs The granularity of the broker's delays, or 0 if it has none.
 */
export function canBrokerDelayPublish(
  delayMs: number,
  support: PublishDelay,
  stepMs: number,
): boolean {
  switch (support.kind) {
    case "none":
      return false;
    case "tiers":
      return support.tiersMs.includes(delayMs);
    case "native":
      return delayMs >= stepMs && delayMs <= (support.maxMs ?? Infinity);
  }
}

/**
 * Returns true if the broker's own retry or release (a requeue) would arrive on time. A wait in the
 * worker is not good enough: a shutdown cuts it short, and a crash extends it to the whole lease.
 *
 * @param delayMs The requested delay. The `Decision` is what the worker would do without a timer.
 * @param stepMs The granularity of the broker's delays, or 0 if it has none.
 */
export function canBrokerDelayRetry(
  delayMs: number,
  { settlement, requestedMs, isInPlace }: Decision,
  { retryDelay }: SettlementPolicy,
  stepMs: number,
): boolean {
  if (isInPlace || (settlement.kind !== "retry" && settlement.kind !== "release")) return false;
  // Leave a delay of 0 to the broker: with Kafka's retry tiers, the user then wants their delays.
  if (delayMs === 0 || (delayMs < MIN_TIMER_MS && retryDelay.kind === "local")) return true;
  // `requestedMs` is set only if a limit of the broker or the worker has shortened the delay.
  if (requestedMs !== undefined || delayMs < stepMs) return false;
  const lateMs = brokerWaitMs(settlement, retryDelay) - delayMs;
  return lateMs >= 0 && lateMs <= Math.min(MAX_LATE_MS, delayMs / 10);
}
