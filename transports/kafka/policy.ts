/**
 * Kafka's _settlement policy_: the data that tells the worker how messages are retried, requeued
 * and dead-lettered on this broker. `SettlementPolicy` documents each field.
 *
 * @module
 */

import type { SettlementPolicy } from "@bq/core/transport";
import { chooseRetryTier } from "./tiers/choose_tier.ts";

export interface KafkaPolicyOptions {
  /** True if retry tiers, the topics on which retries wait for a fixed delay, are configured. */
  readonly tiers: boolean;
  /** The delay of each tier. Events report the chosen tier's delay as the delay of a retry. */
  readonly tiersMs?: readonly number[];
}

/**
 * Returns Kafka's settlement policy. A retry is written as a new record to a retry tier. Without
 * tiers the transport cannot write a retry, so the worker runs a failed record's attempts itself,
 * while the record stays uncommitted.
 *
 * @param options `tiers`: whether retry tiers are configured.
 * @returns The frozen policy.
 */
// The values follow the rules in docs/contract/kafka.md. Contract: K14, K25, K50–K54.
export function kafkaPolicy(options: KafkaPolicyOptions): SettlementPolicy {
  const { tiersMs = [] } = options;
  return Object.freeze({
    broker: "kafka",
    deadLetterQueue: (queue: string, suffix: string = ".dlq"): string => queue + suffix,
    // A dead letter names the queue that it was received from, not the envelope's `meta.queue`.
    originalQueue: "received",
    retry: options.tiers ? "possible" : "impossible",
    retryDelay: Object.freeze({
      kind: "tiers",
      // `attempts` includes the attempt that failed, but the tier depends on the count before it.
      waitsMs: (attempts: number) =>
        tiersMs.length === 0 ? 0 : chooseRetryTier(tiersMs, attempts - 1).delayMs,
    }),
    // Releasing a message that has no handler uses an attempt, as a failure does.
    release: "counted",
    // An invalid envelope is _poison_. `off` applies when dead-lettering is off, and `optedOut`
    // when `onUnknownUrn` asks for a dead letter but there is no dead-letter queue.
    poison: Object.freeze({
      deletable: true,
      off: options.tiers ? "retry" : "drop",
      optedOut: "drop",
    }),
    // With dead-lettering off, drop a message that has an unsupported schema version (_gated_) or
    // has used all its attempts.
    gatedOff: "drop",
    exhaustedOff: "drop",
    // To `return` a message is to requeue it. If it has not run, it keeps its position.
    writeFailed: Object.freeze({ kind: "return", localDelayMs: 1_000 }),
    returnsInPlace: true,
    // A paused worker stays subscribed, because leaving the group would cause a rebalance.
    staysWhenPaused: true,
    shutdown: "return",
    brokerCount: "none",
    missingAttempts: "dispatch",
  });
}
