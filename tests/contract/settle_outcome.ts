/**
 * Runs a settlement case of the conformance suite without a broker. It counts the attempts, calls
 * `decide`, and translates the settlement into the suite's vocabulary.
 *
 * @module
 */

import assert from "node:assert/strict";
import { reconcile } from "../../core/attempts.ts";
import { pulsarCounting } from "../../transports/pulsar/message.ts";
import { bytes } from "../fixtures/bytes.ts";
import { UnknownUrnError } from "../../core/errors.ts";
import { decide } from "../../runtime/delivery/decide.ts";
import type { DecideOptions, Outcome, Subject } from "../../runtime/delivery/decision.ts";
import type { UnknownUrnStrategy } from "../../runtime/api/options.ts";
import type { SettlementPolicy } from "../../transports/kit/policy.ts";
import { blockOf, openEnvelope, optionsWith, POLICIES } from "./decisions.ts";

/** A broker's name as the suite spells it. `asb` is Azure Service Bus. */
export type SettleBroker =
  | "memory"
  | "redis"
  | "rabbitmq"
  | "sqs"
  | "asb"
  | "pulsar"
  | "kafka"
  | "artemis";

/** The inputs of a settlement case. */
export interface SettleCase {
  /** The broker. */
  readonly broker: SettleBroker;
  /**
   * The outcome. `unknown_urn` is a readable body that has no handler. `gated` is a message with
   * the unsupported schema version `2` in the broker's metadata.
   */
  readonly kind: "failed" | "unknown_urn" | "poison" | "gated";
  /** The body's `attempts`. Ignored for `poison` and `gated`. */
  readonly bodyAttempts?: number | undefined;
  /** The `bq-attempts` property; only read on Pulsar. */
  readonly bqAttempts?: string | undefined;
  /** The native redelivery count; only read on Pulsar. */
  readonly redeliveryCount?: number | undefined;
  /**
   * Maximum number of attempts, including the first.
   *
   * @default {3}
   */
  readonly maxAttempts?: number | undefined;
  /** True if dead-lettering is on. The suite's "off" is `deadLetter: { queue: null }` (G30). */
  readonly deadLetter: boolean;
  /** The strategy for a URN that has no handler, if one is set. */
  readonly onUnknownUrn?: UnknownUrnStrategy | undefined;
  /**
   * Whether a write to the dead-letter queue succeeds.
   *
   * @default {"ok"}
   */
  readonly dlqWrite?: "ok" | "fails" | undefined;
  /** The received body. Defaults to a body that matches `kind`. */
  readonly body?: Uint8Array | undefined;
}

/** The settlement of a case. */
export interface SettleResult {
  /** `ack` and `drop` both acknowledge the message. The suite uses `ack` for a gated message. */
  readonly outcome: "ack" | "retry" | "dlq" | "dlq_raw" | "drop" | "native" | "unsettled";
  /** `dead_letter.reason`, if the outcome is `dlq`. */
  readonly reason?: string;
  /** `dead_letter.attempts`, if the outcome is `dlq`. */
  readonly deadLetterAttempts?: number;
  /** The bytes written to the dead-letter queue. */
  readonly record?: Uint8Array;
}

const POLICY_NAMES: Readonly<Record<SettleBroker, string>> = {
  memory: "memory",
  redis: "redis legacy",
  rabbitmq: "rabbitmq",
  sqs: "sqs",
  asb: "service bus",
  pulsar: "pulsar shared",
  kafka: "kafka",
  artemis: "artemis",
};

/** Returns how a case is settled. If its dead letter cannot be written, `decide` runs again. */
export function settleOutcome(testCase: SettleCase): SettleResult {
  const policy = POLICIES[POLICY_NAMES[testCase.broker]];
  assert(policy !== undefined, `no policy for '${testCase.broker}'`);
  const delivery = subjectOf(testCase);
  const outcome = outcomeOf(testCase, delivery.queue);
  const options = optionsWith({
    deadLetter: testCase.deadLetter,
    deadLetterQueue: testCase.deadLetter ? undefined : null,
    maxAttempts: testCase.maxAttempts ?? 3,
    onUnknownUrn: testCase.onUnknownUrn,
  });
  const { settlement } = decide(outcome, delivery, policy, options);
  switch (settlement.kind) {
    case "ack":
      return { outcome: testCase.kind === "gated" ? "ack" : "drop" };
    case "retry":
    case "release":
      return { outcome: "retry" };
    case "leave":
    case "deadLetterNatively":
      return { outcome: "native" };
    case "return":
      return { outcome: "unsettled" };
    case "deadLetter":
      if (testCase.dlqWrite === "fails") return afterFailedWrite(delivery, policy, options);
      return settlement.reason === "gated"
        ? { outcome: "dlq_raw", record: settlement.record }
        : { outcome: "dlq", ...blockResult(settlement.record), record: settlement.record };
  }
}

function subjectOf(testCase: SettleCase): Subject {
  const isReadable = testCase.kind === "failed" || testCase.kind === "unknown_urn";
  const counting = testCase.broker === "pulsar"
    ? pulsarCounting(testCase.bqAttempts, testCase.redeliveryCount ?? 0)
    : {};
  const body = isReadable ? openEnvelope(testCase.bodyAttempts ?? 0) + "}" : "not json \t";
  return {
    queue: "shop",
    body: testCase.body ?? bytes(body),
    reconciled: reconcile(isReadable ? testCase.bodyAttempts ?? 0 : null, counting),
    nowMs: 1_760_000_005_000,
    random: 0,
  };
}

function outcomeOf({ kind }: SettleCase, queue: string): Outcome {
  switch (kind) {
    case "failed":
      return { kind: "failed", error: new Error("boom") };
    case "unknown_urn":
      return { kind: "unknown_urn", error: new UnknownUrnError("urn:babel:shop:paid", queue) };
    case "poison":
      return { kind: "poison", cause: "not JSON" };
    case "gated":
      return { kind: "gated", version: "2" };
  }
}

function afterFailedWrite(
  delivery: Subject,
  policy: SettlementPolicy,
  options: DecideOptions,
): SettleResult {
  const { settlement } = decide({ kind: "writeFailed" }, delivery, policy, options);
  assert(
    settlement.kind === "return" || settlement.kind === "leave",
    `the settlement after a failed write is '${settlement.kind}'`,
  );
  return { outcome: "unsettled" };
}

function blockResult(record: Uint8Array): { reason: string; deadLetterAttempts: number } {
  const block = blockOf(record);
  return { reason: String(block["reason"]), deadLetterAttempts: Number(block["attempts"]) };
}
