/**
 * Tests where a message waits after a 429 or under a rate limit (`backlog.ts` and `limit_waits.ts`
 * in `runtime/flow/`). It waits in the worker wherever a requeue would cost it its position or a
 * delivery that it cannot spare.
 *
 * A _429_ is a `RateLimitError` from the handler. A _timer_ is a delayed copy in the companion
 * store. Messages are numbered from 0, and `earlier` is a message's number of earlier deliveries.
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

const AFTER_THREE_429S: Readonly<Record<string, Case & { readonly kinds: string[] }>> = {
  "Redis: a message is requeued after its third 429": { traits: REDIS, kinds: ["return", "ack"] },
  "Pulsar: a message is copied after its third 429, because only a close would requeue it": {
    traits: PULSAR,
    kinds: ["retry"],
  },
  "SQS: a message stays in the worker through three 429s, and so uses up no delivery": {
    traits: SQS,
    kinds: ["ack"],
  },
  "Kafka: a key's first record stays in the worker through three 429s": {
    traits: KAFKA_BY_KEY,
    message: keyed("a")[0]!,
    kinds: ["ack"],
  },
};

for (const [title, { traits, message = {}, kinds }] of Object.entries(AFTER_THREE_429S)) {
  test(title, () =>
    withBroker(traits, {}, async ({ broker, clock, start, started }) => {
      broker.put([message]);
      await start(() => {
        if (started.length <= 3) return Promise.reject(new RateLimitError(1_000));
      });
      await clock.advance(10_000);
      assert.deepEqual(broker.settled.map(({ settlement }) => settlement.kind), kinds);
    }));
}

/** The second message may start after this time, which is longer than `maxLocalDelayMs`. */
const PERIOD_MS = 40_100;
const ONE_PER_PERIOD = {
  rateLimit: { max: 1, perMs: PERIOD_MS, key: () => "one" },
  // The odd 100 ms keep waits from finishing at a multiple of 250 ms, when the worker would mistake
  // a ready message for excess prefetch.
  retry: { maxLocalDelayMs: 10_100 },
};
const WAITS_IN_WORKER: Settled = { n: 1, settlement: { kind: "ack" }, atMs: PERIOD_MS };
const DELAYED_BY_BROKER: Settled = {
  n: 1,
  settlement: { kind: "release", delayMs: PERIOD_MS },
  atMs: 0,
};

const RATE_LIMITED: Readonly<Record<string, Case & { readonly settled: Settled }>> = {
  "RabbitMQ: the broker delays a rate-limited message, even a redelivered one": {
    traits: RABBITMQ,
    message: { counting: { floor: 1 } },
    settled: DELAYED_BY_BROKER,
  },
  "Redis: a list cannot delay, so a rate-limited message first waits in the worker": {
    traits: REDIS,
    // The message waits for `maxLocalDelayMs`, and a release without a delay adds one second.
    settled: { n: 1, settlement: { kind: "release", delayMs: 0 }, atMs: 10_100 + 1_000 },
  },
  "Kafka: a rate-limited record waits in the worker, and goes to no retry tier": {
    traits: KAFKA,
    settled: WAITS_IN_WORKER,
  },
  "Pulsar: a rate-limited message with a key waits in the worker": {
    traits: PULSAR_KEY_SHARED,
    message: keyed("a")[0]!,
    settled: WAITS_IN_WORKER,
  },
  "SQS: the broker delays a rate-limited message at its first delivery": {
    traits: SQS,
    settled: DELAYED_BY_BROKER,
  },
  "SQS: a rate-limited message waits in the worker at its second delivery": {
    traits: SQS,
    message: { earlier: 1 },
    settled: WAITS_IN_WORKER,
  },
  "SQS: a rate-limited copy waits in the worker": {
    traits: SQS,
    message: { isCopy: true },
    settled: WAITS_IN_WORKER,
  },
  "SQS: a rate-limited message with two deliveries left waits in the worker": {
    traits: { ...SQS, maxDeliveries: 3 },
    settled: WAITS_IN_WORKER,
  },
  // Service Bus counts each requeue as a delivery, and cannot delay it.
  "Service Bus: a rate-limited message waits in the worker": {
    traits: SERVICE_BUS,
    settled: WAITS_IN_WORKER,
  },
};

for (const [title, { traits, message = {}, settled }] of Object.entries(RATE_LIMITED)) {
  test(title, () =>
    withBroker(traits, ONE_PER_PERIOD, async ({ broker, clock, start }) => {
      broker.put([{}, message]);
      await start(() => {});
      await clock.advance(PERIOD_MS + 1_000);
      assert.deepEqual(broker.settled.filter(({ n }) => n === 1), [settled]);
    }));
}

test("Service Bus: with a companion, a rate-limited message waits in a timer", () =>
  withBroker(SERVICE_BUS, { ...ONE_PER_PERIOD, companion: memoryCompanion() }, async (fixture) => {
    const { bq, broker, clock, seen, start, started } = fixture;
    broker.put(2);
    await start(() => {});
    await clock.advance(1_000);
    const delaysMs = seen.of("released").map(({ delayMs }) => delayMs);
    assert.deepEqual(
      { started, unsettled: broker.unsettled, delaysMs },
      { started: [0], unsettled: 0, delaysMs: [PERIOD_MS] },
    );
    assert.equal((await bq.size()).timers, 1);
  }));

for (const [name, traits] of Object.entries({ "SQS": SQS, "Service Bus": SERVICE_BUS })) {
  test(`${name}: a rate-limited message moves to a timer only if retries explain its delivery count`, () =>
    withBroker(traits, { ...ONE_PER_PERIOD, companion: memoryCompanion() }, async (fixture) => {
      const { broker, clock, start, started, seen } = fixture;
      const copy = (n: number) => bytes(envelope({ data: `{"n":${n}}`, attempts: "1" }));
      broker.put([
        {}, // Message 0 uses up the limit.
        // Retries explain the counts of messages 1 and 2, so they may move to timers.
        { earlier: 2 },
        { body: copy(2) },
        // Message 3 is past `maxAttempts` and 4 is a redelivered copy, so both may have crashed.
        { earlier: 3 },
        { body: copy(4), earlier: 1 },
      ]);
      await start(() => {});
      await clock.advance(PERIOD_MS - 1_000);
      assert.deepEqual(broker.settled.map(({ n }) => n), [0, 1, 2]);
      await clock.advance(2 * PERIOD_MS);
      assert.deepEqual(started, [0, 3, 4]);
      assert.deepEqual(seen.of("warning"), []);
    }));

  test(`${name}: messages that wait in the worker to keep their delivery count do not block other keys`, () => {
    const key = ({ data }: KeyedMessage): string => Number(data.n) < 150 ? "big" : "small";
    const options = {
      companion: memoryCompanion(),
      concurrency: { max: 4, perKey: 2, lookAhead: 2, key },
      prefetch: 4,
      rateLimit: { max: 1, perMs: PERIOD_MS, key },
    };
    return withBroker(traits, options, async ({ broker, clock, seen, start, started }) => {
      broker.put([...Array(150).fill({ earlier: 3 }), {}]);
      await start(() => {});
      await clock.advance(1_000);
      // Message 150 has the other key. The worker keeps at most 100 messages for their counts, and
      // warns when it moves the rest to timers.
      assert.deepEqual({ started, kept: broker.unsettled }, { started: [0, 150], kept: 100 });
      assert.deepEqual(seen.of("warning").map(({ code }) => code), ["suspect"]);
    });
  });
}

test("with perKey above 1, a rate-limited key's backlog waits in the companion, and other keys run", () => {
  const key = ({ data }: KeyedMessage): string => Number(data.n) < 1_000 ? "big" : "small";
  const options = {
    companion: memoryCompanion(),
    concurrency: { max: 20, perKey: 4, key },
    rateLimit: { max: 5, perMs: 1_000, key },
  };
  return withBroker(REDIS, options, async ({ bq, broker, clock, start, started }) => {
    let runningOfBigKey = 0;
    let mostRunningOfBigKey = 0;
    broker.put(1_001);
    await start(async (n) => {
      if (n < 1_000) {
        runningOfBigKey++;
        mostRunningOfBigKey = Math.max(mostRunningOfBigKey, runningOfBigKey);
      }
      await clock.sleep(20);
      if (n < 1_000) runningOfBigKey--;
    });
    await clock.advance(500);
    assert.ok(started.includes(1_000), `only the big key's messages started: ${started}`);
    assert.equal(mostRunningOfBigKey, 4);
    // Five of the big key's messages have run, and 100 (`lookAhead`) wait in the worker.
    assert.equal((await bq.size()).timers, 1_000 - 5 - 100);
  });
});

for (const isShared of [false, true]) {
  const scope = isShared ? "shared" : "local";
  test(`after a key's short pause, its messages are scheduled to use the rest of a ${scope} quota`, () => {
    const store = sqlRateLimitStore(sqliteExecutor(new DatabaseSync(":memory:")));
    const rateLimit = { max: 200, perMs: 3_600_000, key: () => "shop", ...(isShared && { store }) };
    const options = { companion: memoryCompanion(), concurrency: 10, rateLimit };
    return withBroker(REDIS, options, async ({ broker, clock, seen, start }) => {
      await store.migrate();
      broker.put(300);
      await start((n) => {
        if (n === 0) return Promise.reject(new RateLimitError(2_000, { keyOnly: true }));
      });
      await clock.advance(100);
      const delaysMs = seen.of("released").map(({ delayMs }) => delayMs);
      const dueSoon = delaysMs.filter((ms) => ms <= 2_100).length;
      // 100 messages wait in the worker, and up to 10 have started. So at least 190 of the 300 are
      // released, and 90 to 100 of those fit into the quota of 200 as soon as the pause is over.
      assert.ok(dueSoon >= 90 && dueSoon <= 100, `${dueSoon} messages are due after the pause`);
      assert.ok(delaysMs.length >= 190, `${delaysMs.length} messages were released`);
    });
  });
}
