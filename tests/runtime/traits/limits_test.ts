/**
 * A message that meets a 429 or a rate limit waits in the worker wherever a requeue would harm it.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { DatabaseSync } from "node:sqlite";
import { RateLimitError } from "@bq/core";
import type { KeyedMessage } from "@bq/core/types";
import { memoryCompanion } from "@bq/core/companion";
import { sqlRateLimitStore } from "@bq/core/rate-limit";
import { sqliteExecutor } from "@bq/core/sql";
import { bytes } from "../../fixtures/bytes.ts";
import { envelope } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import {
  KAFKA,
  KAFKA_BY_KEY,
  PULSAR,
  PULSAR_KEY_SHARED,
  RABBITMQ,
  REDIS,
  SERVICE_BUS,
  SQS,
} from "./brokers.ts";
import { keyed, withBroker } from "./fixture.ts";
import type { Given, Settled, Traits } from "./simulated_broker.ts";

type Case = { readonly traits: Traits; readonly message?: Given };

const THREE_429: Readonly<Record<string, Case & { readonly kinds: string[] }>> = {
  "Redis: a message is requeued after its third 429": { traits: REDIS, kinds: ["return", "ack"] },
  "Pulsar: a message is copied after its third 429, because only a close would requeue it": {
    traits: PULSAR,
    kinds: ["retry"],
  },
  "SQS: a 429 uses no delivery": { traits: SQS, kinds: ["ack"] },
  "Kafka: the head of a key keeps its place through each 429": {
    traits: KAFKA_BY_KEY,
    message: keyed("a")[0]!,
    kinds: ["ack"],
  },
};

for (const [title, { traits, message = {}, kinds }] of Object.entries(THREE_429)) {
  test(title, () =>
    withBroker(traits, {}, async ({ broker, clock, start, started }) => {
      broker.put([message]);
      await start(() => started.length <= 3 && Promise.reject(new RateLimitError(1_000)));
      await clock.advance(10_000);
      assert.deepEqual(broker.settled.map(({ settlement }) => settlement.kind), kinds);
    }));
}

/** The second message has its turn after this time, which is longer than `maxLocalDelayMs`. */
const TURN_MS = 40_100;
const LIMITED = {
  rateLimit: { max: 1, perMs: TURN_MS, key: () => "one" },
  // No wait ends at a multiple of 250 ms, when the worker would take a ready message for excess prefetch.
  retry: { maxLocalDelayMs: 10_100 },
};
const WAITS: Settled = { n: 1, settlement: { kind: "ack" }, atMs: TURN_MS };
const IS_DELAYED: Settled = { n: 1, settlement: { kind: "release", delayMs: TURN_MS }, atMs: 0 };

const RATE_LIMITED: Readonly<Record<string, Case & { readonly settled: Settled }>> = {
  "RabbitMQ: the broker delays a rate-limited message, also a redelivered one": {
    traits: RABBITMQ,
    message: { counting: { floor: 1 } },
    settled: IS_DELAYED,
  },
  "Redis: a list cannot delay, so a rate-limited message first waits in the worker": {
    traits: REDIS,
    // A release without a delay waits one more second.
    settled: { n: 1, settlement: { kind: "release", delayMs: 0 }, atMs: 11_100 },
  },
  "Kafka: a rate-limited record waits in the worker, and goes to no retry tier": {
    traits: KAFKA,
    settled: WAITS,
  },
  "Pulsar: a rate-limited message of a key waits in the worker": {
    traits: PULSAR_KEY_SHARED,
    message: keyed("a")[0]!,
    settled: WAITS,
  },
  "SQS: the broker delays a rate-limited message at its first delivery": {
    traits: SQS,
    settled: IS_DELAYED,
  },
  "SQS: a rate-limited message waits in the worker at its second delivery": {
    traits: SQS,
    message: { earlier: 1 },
    settled: WAITS,
  },
  "SQS: a rate-limited copy waits in the worker": {
    traits: SQS,
    message: { isCopy: true },
    settled: WAITS,
  },
  "SQS: a rate-limited message with two deliveries left waits in the worker": {
    traits: { ...SQS, maxDeliveries: 3 },
    settled: WAITS,
  },
  "Service Bus: a rate-limited message waits in the worker, because the broker counts and cannot delay":
    {
      traits: SERVICE_BUS,
      settled: WAITS,
    },
};

for (const [title, { traits, message = {}, settled }] of Object.entries(RATE_LIMITED)) {
  test(title, () =>
    withBroker(traits, LIMITED, async ({ broker, clock, start }) => {
      broker.put([{}, message]);
      await start(() => {});
      await clock.advance(TURN_MS + 1_000);
      assert.deepEqual(broker.settled.filter(({ n }) => n === 1), [settled]);
    }));
}

test("Service Bus: with a companion, a rate-limited message waits in a timer", () =>
  withBroker(SERVICE_BUS, { ...LIMITED, companion: memoryCompanion() }, async (fixture) => {
    const { broker, clock, seen, start, started } = fixture;
    broker.put(2);
    await start(() => {});
    await clock.advance(1_000);
    const delaysMs = seen.of("released").map(({ delayMs }) => delayMs);
    assert.deepEqual(
      { started, unsettled: broker.unsettled, delaysMs },
      { started: [0], unsettled: 0, delaysMs: [TURN_MS] },
    );
  }));

for (const [name, traits] of Object.entries({ "SQS": SQS, "Service Bus": SERVICE_BUS })) {
  test(`${name}: a timer restarts no count that retries do not explain`, () =>
    withBroker(traits, { ...LIMITED, companion: memoryCompanion() }, async (fixture) => {
      const { broker, clock, start, started, seen } = fixture;
      const copy = (n: number) => bytes(envelope({ data: `{"n":${n}}`, attempts: "1" }));
      const retries = [{ earlier: 2 }, { body: copy(2) }];
      broker.put([{}, ...retries, { earlier: 3 }, { body: copy(4), earlier: 1 }]);
      await start(() => {});
      await clock.advance(TURN_MS - 1_000);
      assert.deepEqual(broker.settled.map(({ n }) => n), [0, 1, 2]);
      await clock.advance(2 * TURN_MS);
      assert.deepEqual([started, seen.of("warning")], [[0, 3, 4], []]);
    }));

  test(`${name}: messages that keep their count hold up no other key`, () => {
    const key = ({ data }: KeyedMessage): string => Number(data.n) < 150 ? "big" : "small";
    const options = {
      companion: memoryCompanion(),
      concurrency: { max: 4, perKey: 2, lookAhead: 2, key },
      prefetch: 4,
      rateLimit: { max: 1, perMs: TURN_MS, key },
    };
    return withBroker(traits, options, async ({ broker, clock, seen, start, started }) => {
      broker.put([...Array(150).fill({ earlier: 3 }), {}]);
      await start(() => {});
      await clock.advance(1_000);
      assert.deepEqual({ started, kept: broker.unsettled }, { started: [0, 150], kept: 100 });
      assert.deepEqual(seen.of("warning").map(({ code }) => code), ["suspect"]);
    });
  });
}

test("with perKey above 1, the backlog of a limited key waits in the companion", () => {
  const key = ({ data }: KeyedMessage): string => Number(data.n) < 1_000 ? "big" : "small";
  const options = {
    companion: memoryCompanion(),
    concurrency: { max: 20, perKey: 4, key },
    rateLimit: { max: 5, perMs: 1_000, key },
  };
  return withBroker(REDIS, options, async ({ broker, clock, start, started }) => {
    let [running, most] = [0, 0];
    broker.put(1_001);
    await start(async (n) => {
      if (n < 1_000) most = Math.max(most, ++running);
      await clock.sleep(20);
      if (n < 1_000) running--;
    });
    await clock.advance(500);
    assert.deepEqual({ small: started.includes(1_000), most }, { small: true, most: 4 });
  });
});

for (const isShared of [false, true]) {
  test(`after a short pause of a key, its messages use what is left of a quota, shared ${isShared}`, () => {
    const store = sqlRateLimitStore(sqliteExecutor(new DatabaseSync(":memory:")));
    const rateLimit = { max: 200, perMs: 3_600_000, key: () => "shop", ...(isShared && { store }) };
    const options = { companion: memoryCompanion(), concurrency: 10, rateLimit };
    return withBroker(REDIS, options, async ({ broker, clock, seen, start }) => {
      await store.migrate();
      broker.put(300);
      await start((n) => n === 0 && Promise.reject(new RateLimitError(2_000, { keyOnly: true })));
      await clock.advance(100);
      const delaysMs = seen.of("released").map(({ delayMs }) => delayMs);
      const soon = delaysMs.filter((ms) => ms <= 2_100).length;
      // 100 wait in the worker, and up to ten have started.
      assert.ok(
        soon >= 90 && soon <= 100 && delaysMs.length >= 190,
        `${soon} of ${delaysMs.length}`,
      );
    });
  });
}
