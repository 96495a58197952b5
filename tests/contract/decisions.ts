/**
 * The values that every test of `decide` starts from.
 *
 * @module
 */

import { bytes, text } from "../fixtures/bytes.ts";
import type { DecideOptions, Decision, Outcome, Subject } from "../../runtime/delivery/decide.ts";
import type { SettlementPolicy } from "../../transports/kit/policy.ts";
import { artemisPolicy } from "../../transports/artemis/policy.ts";
import { serviceBusPolicy } from "../../transports/azure-service-bus/policy.ts";
import { kafkaPolicy } from "../../transports/kafka/policy.ts";
import { memoryPolicy } from "../../transports/memory/policy.ts";
import { pulsarPolicy } from "../../transports/pulsar/policy.ts";
import { rabbitmqPolicy } from "../../transports/rabbitmq/policy.ts";
import { redisPolicy } from "../../transports/redis/policy.ts";
import { sqsPolicy } from "../../transports/sqs/policy.ts";

/** Every policy that the library ships, each mode of a broker by itself. */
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

/** Time of every decision. */
export const NOW_MS = 1_760_000_005_000;

/** Queue that deliveries come from; `meta.queue` says `shop`, so that the two cannot be mixed up. */
export const RECEIVED_FROM = "shop-eu";

/** A canonical body with these attempts, ending before the closing brace. */
export function openEnvelope(attempts: number): string {
  return '{"job":"urn:babel:shop:paid","trace_id":"11111111-2222-4333-8444-555555555555",' +
    '"data":{"id":7,"tags":[],"n":12345678901234567890},' +
    '"meta":{"id":"aaaaaaaa-bbbb-4ccc-8ddd-eeeeeeeeeeee","queue":"shop","lang":"go",' +
    `"schema_version":1,"created_at":1760000000123,"vendor_flag":true},"attempts":${attempts}`;
}

/** A delivery of a canonical body, unless overridden. */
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

/** The defaults of the library, unless overridden. */
export function optionsWith(overrides: Partial<DecideOptions> = {}): DecideOptions {
  return {
    maxAttempts: 3,
    deadLetter: false,
    retry: backoffWith(),
    unknownUrnReleaseDelayMs: 0,
    ...overrides,
  };
}

/** The default backoff, unless overridden. */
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

/** One decision in a few words, for instance `retry 1 +1s` or `failed 3`. */
export function describeDecision(outcome: Outcome, { settlement, localDelayMs }: Decision): string {
  const localDelay = localDelayMs === 0 ? "" : ` +${localDelayMs / 1000}s`;
  switch (settlement.kind) {
    case "ack":
      return (outcome.kind === "handled" ? "ack" : "drop") + localDelay;
    case "retry":
      return `retry ${settlement.attempts}${localDelay}`;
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

/** The `dead_letter` member of a record. */
export function blockOf(record: Uint8Array): { readonly [member: string]: unknown } {
  return JSON.parse(text(record)).dead_letter;
}
