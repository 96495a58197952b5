/**
 * Shared inputs and helpers for tests of `decide` (`runtime/delivery/decide.ts`).
 *
 * A _policy_ describes how a broker settles messages. A _subject_ is the delivery to settle, and
 * its `reconciled` is the number of earlier deliveries.
 *
 * @module
 */

import { bytes, text } from "../fixtures/bytes.ts";
import type { DecideOptions, Decision, Outcome, Subject } from "../../runtime/delivery/decision.ts";
import type { SettlementPolicy } from "../../transports/kit/policy.ts";
import { artemisPolicy } from "../../transports/artemis/policy.ts";
import { serviceBusPolicy } from "../../transports/azure-service-bus/policy.ts";
import { kafkaPolicy } from "../../transports/kafka/policy.ts";
import { memoryPolicy } from "../../transports/memory/policy.ts";
import { pulsarPolicy } from "../../transports/pulsar/policy.ts";
import { rabbitmqPolicy } from "../../transports/rabbitmq/policy.ts";
import { redisPolicy } from "../../transports/redis/policy.ts";
import { sqsPolicy } from "../../transports/sqs/policy.ts";

/** The brokers' policies, with a separate entry for each mode of a broker. */
export const POLICIES: Readonly<Record<string, SettlementPolicy>> = {
  "memory": memoryPolicy(),
  "redis legacy": redisPolicy({ layout: "legacy" }),
  "redis zset": redisPolicy({ layout: "zset" }),
  "rabbitmq": rabbitmqPolicy(),
  "sqs": sqsPolicy(),
  "service bus": serviceBusPolicy(),
  "pulsar shared": pulsarPolicy({ subscriptionType: "Shared" }),
  "pulsar key_shared": pulsarPolicy({ subscriptionType: "KeyShared" }),
  "pulsar exclusive": pulsarPolicy({ subscriptionType: "Exclusive" }),
  "pulsar failover": pulsarPolicy({ subscriptionType: "Failover" }),
  "kafka": kafkaPolicy({ tiers: true }),
  "kafka without tiers": kafkaPolicy({ tiers: false }),
  "artemis": artemisPolicy(),
};

/** The current time that is passed to `decide`. */
export const NOW_MS = 1_760_000_005_000;

/** The deliveries' queue. It differs from `meta.queue` (`shop`), so that tests catch a mix-up. */
export const RECEIVED_FROM = "shop-eu";

/** Returns a canonical body without its closing brace, so that a test can append members. */
export function openEnvelope(attempts: number): string {
  return '{"job":"urn:babel:shop:paid","trace_id":"11111111-2222-4333-8444-555555555555",' +
    '"data":{"id":7,"tags":[],"n":12345678901234567890},' +
    '"meta":{"id":"aaaaaaaa-bbbb-4ccc-8ddd-eeeeeeeeeeee","queue":"shop","lang":"go",' +
    `"schema_version":1,"created_at":1760000000123,"vendor_flag":true},"attempts":${attempts}`;
}

/** Returns a delivery. By default, its body is canonical, with `attempts` equal to `reconciled`. */
export function subjectWith(overrides: Partial<Subject> = {}): Subject {
  const reconciled = overrides.reconciled ?? 0;
  return {
    queue: RECEIVED_FROM,
    body: bytes(openEnvelope(reconciled) + "}"),
    metaQueue: "shop",
    reconciled,
    nowMs: NOW_MS,
    random: 0.25,
    ...overrides,
  };
}

/** Returns options for `decide`: by default three attempts, no dead-lettering and no backoff. */
export function optionsWith(overrides: Partial<DecideOptions> = {}): DecideOptions {
  return {
    maxAttempts: 3,
    deadLetter: false,
    retry: backoffWith(),
    unknownUrnReleaseDelayMs: 0,
    ...overrides,
  };
}

/** Returns retry options: by default no backoff, and a limit of 30 s on waiting in the worker. */
export function backoffWith(
  overrides: Partial<DecideOptions["retry"]> = {},
): DecideOptions["retry"] {
  return {
    baseMs: 0,
    multiplier: 1,
    maxMs: 0,
    jitter: "none",
    maxLocalDelayMs: 30_000,
    ...overrides,
  };
}

/** Formats a decision as a cell of `decision_table.ts`, such as `retry 1 +1s` or `failed 3`. */
export function describeDecision(outcome: Outcome, decision: Decision): string {
  const { settlement, localDelayMs, isInPlace } = decision;
  const localDelay = localDelayMs === 0 ? "" : ` +${localDelayMs / 1000}s`;
  switch (settlement.kind) {
    case "ack":
      return (outcome.kind === "handled" ? "ack" : "drop") + localDelay;
    case "retry":
      return `${isInPlace ? "again" : "retry"} ${settlement.attempts}${localDelay}`;
    case "deadLetter":
      return settlement.reason === "gated"
        ? `raw${localDelay}`
        : `${settlement.reason} ${blockOf(settlement.record).attempts}${localDelay}`;
    case "deadLetterNatively":
      return `native${localDelay}`;
    default:
      return settlement.kind + localDelay;
  }
}

/** Returns the `dead_letter` member of a dead letter's body. */
export function blockOf(record: Uint8Array): { readonly [member: string]: unknown } {
  return JSON.parse(text(record)).dead_letter;
}
