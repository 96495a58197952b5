/**
 * Tests where a deferred message or a retry waits on each broker, and when the worker warns that it
 * shortened a delay (`runtime/delivery/decide.ts`, `runtime/settle/decide_delivery.ts`).
 *
 * The settlement `release` has the broker delay a message. SQS and Service Bus count every
 * delivery, so near their delivery _limit_ the transport replaces a message with a _copy_, whose
 * count starts again. A _timer_ is a delayed message in the companion store.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { DeferError, RetryAfterError } from "@bq/core";
import { memoryCompanion } from "@bq/core/companion";
import { test } from "../../fixtures/harness.ts";
import { KAFKA, RABBITMQ, SERVICE_BUS, SQS, SQS_FIFO } from "./brokers.ts";
import { withBroker } from "./fixture.ts";
import type { Given, Settled, Traits } from "./simulated_broker.ts";

interface Deferral {
  readonly traits: Traits;
  readonly message: Given;
  readonly delayMs?: number;
  /** The first settlement that the broker should receive. */
  readonly settled: Omit<Settled, "n">;
}

/** A message on delivery 8 of 10. */
const NEAR_LIMIT = { earlier: 7 };
const DELAYED_BY_BROKER = { settlement: { kind: "release", delayMs: 5_000 }, atMs: 0 } as const;

const DEFERRALS: Readonly<Record<string, Deferral>> = {
  "SQS: the broker delays a deferred message that has many deliveries left": {
    traits: SQS,
    message: { earlier: 6 },
    settled: DELAYED_BY_BROKER,
  },
  "SQS: a message that is deferred without a delay is released immediately": {
    traits: SQS,
    message: {},
    delayMs: 0,
    settled: { settlement: { kind: "release", delayMs: 0 }, atMs: 0 },
  },
  "SQS: near the limit, a deferred message waits in the worker and is requeued as a copy": {
    traits: SQS,
    message: NEAR_LIMIT,
    settled: { settlement: { kind: "return", unstarted: true, hasRun: true }, atMs: 5_000 },
  },
  "SQS: a deferred message of a FIFO group is not copied near the limit": {
    traits: SQS_FIFO,
    message: NEAR_LIMIT,
    settled: DELAYED_BY_BROKER,
  },
  "Service Bus: the broker delays the next copy of a deferred copy": {
    traits: SERVICE_BUS,
    message: { isCopy: true },
    settled: DELAYED_BY_BROKER,
  },
  "Service Bus: a copy that is deferred without a delay still waits a second": {
    traits: SERVICE_BUS,
    message: { isCopy: true },
    delayMs: 0,
    settled: { settlement: { kind: "release", delayMs: 1_000 }, atMs: 0 },
  },
};

for (const [title, { traits, message, delayMs = 5_000, settled }] of Object.entries(DEFERRALS)) {
  test(title, () =>
    withBroker(traits, {}, async ({ broker, clock, start, started }) => {
      broker.put([message]);
      await start(() => {
        if (started.length === 1) return Promise.reject(new DeferError(delayMs));
      });
      await clock.advance(6_000);
      assert.deepEqual(broker.settled[0], { n: 0, ...settled });
    }));
}

test("Service Bus: with a companion, a deferred message near the limit waits in a timer", () =>
  withBroker(SERVICE_BUS, { companion: memoryCompanion() }, async (fixture) => {
    const { bq, broker, clock, start } = fixture;
    broker.put([NEAR_LIMIT]);
    await start(() => Promise.reject(new DeferError(60_000)));
    await clock.advance(1_000);
    // The timer replaces the original, which is acknowledged.
    assert.deepEqual(broker.settled.map(({ settlement }) => settlement.kind), ["ack"]);
    assert.equal((await bq.size()).timers, 1);
  }));

const TIER_DELAYS = [
  { delayMs: 5_000, outcome: "without a warning", codes: [] },
  { delayMs: 5_001, outcome: "with a warning", codes: ["delayCut"] },
];

for (const { delayMs, outcome, codes } of TIER_DELAYS) {
  test(`Kafka: a retry after ${delayMs} ms uses the only retry tier, of 5000 ms, ${outcome}`, () =>
    withBroker(KAFKA, {}, async ({ broker, seen, start, warnings }) => {
      broker.put(1);
      await start(() => Promise.reject(new RetryAfterError(delayMs)));
      const delaysMs = seen.of("retried").map(({ delayMs }) => delayMs);
      assert.deepEqual({ delaysMs, codes: warnings() }, { delaysMs: [5_000], codes });
    }));
}

test("RabbitMQ: the worker does not warn when jitter reduces a retry delay to 0", () =>
  withBroker(
    RABBITMQ,
    { retry: { baseMs: 20_000, jitter: "full" }, random: () => 0 },
    async (fixture) => {
      const { broker, seen, start, warnings } = fixture;
      broker.put(1);
      await start(() => Promise.reject(new Error("no")));
      const delaysMs = seen.of("retried").map(({ delayMs }) => delayMs);
      assert.deepEqual({ delaysMs, codes: warnings() }, { delaysMs: [0], codes: [] });
    },
  ));
