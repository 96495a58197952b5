/**
 * A pause or a recall requeues what waits, and each broker's traits say when, and what becomes of the subscription.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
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
import { type BrokerFixture, keyed, ONE_KEY, withBroker } from "./fixture.ts";

/** Starts handlers that take a second, pauses at once, and resumes after 10 ms. */
async function pauseBriefly({ bq, clock, start }: BrokerFixture): Promise<void> {
  await start(() => clock.sleep(1_000));
  bq.pause();
  await clock.advance(10);
  bq.resume();
  await clock.advance(10);
}

test("Kafka: a paused worker stays in its group", () =>
  withBroker(KAFKA, {}, async (fixture) => {
    await pauseBriefly(fixture);
    const { subscriptions, receiving } = fixture.broker;
    assert.deepEqual({ made: subscriptions.length, receiving }, { made: 1, receiving: 1 });
  }));

test("RabbitMQ: a paused worker cancels its consumer", () =>
  withBroker(RABBITMQ, {}, async ({ bq, broker, clock, start }) => {
    await start(() => {});
    assert.equal(broker.receiving, 1);
    bq.pause();
    await clock.advance(0);
    assert.equal(broker.receiving, 0);
  }));

test("Pulsar: a single handler keeps the order through a pause, although only a close requeues", () =>
  withBroker(PULSAR, { prefetch: 3 }, async (fixture) => {
    const { broker, clock, started } = fixture;
    broker.put(5);
    await pauseBriefly(fixture);
    assert.deepEqual(broker.requeued, [1, 2]);
    await clock.advance(5_000);
    assert.deepEqual(started, [0, 1, 2, 3, 4]);
  }));

for (
  const [name, traits] of Object.entries({
    "RabbitMQ": RABBITMQ,
    "a broker like Pulsar whose requeues lose their place": {
      policy: { ...PULSAR.policy, returnsInPlace: false },
    },
  })
) {
  test(`${name}: a resume subscribes again while the single handler still runs`, () =>
    withBroker(traits, { prefetch: 3 }, async (fixture) => {
      fixture.broker.put(5);
      await pauseBriefly(fixture);
      assert.equal(fixture.broker.subscriptions.length, 2);
    }));
}

test("Pulsar: a resume subscribes again only when no key is unsettled on the old consumer", () => {
  const options = { concurrency: 2, retry: { baseMs: 1_000, jitter: "none" } } as const;
  const policy = { ...PULSAR_KEY_SHARED.policy, retryDelay: { kind: "local" } } as const;
  return withBroker({ ...PULSAR_KEY_SHARED, policy }, options, async (fixture) => {
    const { bq, broker, clock, start } = fixture;
    broker.put(keyed("a"));
    await start(() => Promise.reject(new Error("no")));
    bq.pause();
    await clock.advance(10);
    bq.resume();
    await clock.advance(10);
    assert.equal(broker.subscriptions.length, 1);
    await clock.advance(1_000);
    assert.equal(broker.subscriptions.length, 2);
  });
});

test("Pulsar: beside a long job, a pause keeps the consumer, so that a resume goes on at once", () =>
  withBroker(PULSAR_KEY_SHARED, { concurrency: 2 }, async (fixture) => {
    const { bq, broker, clock, started } = fixture;
    broker.put(keyed("a"));
    await pauseBriefly(fixture);
    broker.put(keyed("b"));
    await clock.advance(0);
    assert.deepEqual(started, [0, 1]);
    bq.pause();
    await clock.advance(1_000);
    assert.equal(broker.receiving, 0);
  }));

test("Pulsar: a stop during such a pause warns of no message that the pause has kept", () =>
  withBroker(PULSAR_KEY_SHARED, { concurrency: 2 }, async ({ bq, broker, clock, seen, start }) => {
    broker.put(keyed("aa"));
    await start(() => clock.sleep(1_000));
    bq.pause();
    await Promise.all([bq.stop(), clock.advance(2_000)]);
    assert.deepEqual({ requeued: broker.requeued, left: seen.of("left") }, {
      requeued: [1],
      left: [],
    });
  }));

test("Pulsar: beside a long job, prefetch that has turned slow is run, and no slot stays empty", () =>
  withBroker(PULSAR_KEY_SHARED, { concurrency: 10 }, async ({ broker, clock, start, started }) => {
    broker.put(Array.from({ length: 800 }, (_, n) => ({ key: `${n}`, orderingUnit: `${n}` })));
    await start((n) => clock.sleep(n === 0 ? 60_000 : n > 100 && n < 110 ? 2_000 : 2));
    await clock.advance(1_000);
    broker.subscriptions[0]!.recall!();
    await clock.advance(9_000);
    assert.equal(started.length, 800);
    await clock.advance(60_000);
  }));

test("Redis: a resume receives only when the requeued messages are back in their place", () =>
  withBroker({ ...REDIS, settleMs: 100 }, { concurrency: 2, prefetch: 4 }, async (fixture) => {
    const { broker, clock, started } = fixture;
    broker.put(6);
    await pauseBriefly(fixture);
    assert.deepEqual(broker.requeued, [2, 3]);
    await clock.advance(4_000);
    assert.deepEqual(started, [0, 1, 2, 3, 4, 5]);
  }));

test("Service Bus: a resume does not wait for requeues, which keep no order anyway", () =>
  withBroker(
    { ...SERVICE_BUS, settleMs: 100 },
    { concurrency: 2, prefetch: 4 },
    async (fixture) => {
      fixture.broker.put(6);
      await pauseBriefly(fixture);
      assert.deepEqual(fixture.broker.answers, [[0, 1, 2, 3], [4, 5]]);
    },
  ));

test("Redis: a pause requeues what waits together with the messages of an open receive", () =>
  withBroker({ ...REDIS, receiveMs: 50 }, { prefetch: 3 }, async ({ bq, broker, clock, start }) => {
    broker.put(2);
    await start(() => clock.sleep(1_000));
    await clock.advance(50);
    broker.put(1);
    await clock.advance(10);
    bq.pause();
    await clock.advance(100);
    const settlement = { kind: "return", unstarted: true };
    assert.deepEqual(broker.settled, [
      { n: 1, settlement, atMs: 100 },
      { n: 2, settlement, atMs: 100 },
    ]);
  }));

for (const [name, traits] of Object.entries({ Kafka: KAFKA_BY_KEY, SQS })) {
  test(`${name}: a pause requeues what waits without waiting for an open receive`, () =>
    withBroker(traits, { concurrency: ONE_KEY }, async ({ bq, broker, clock, start }) => {
      broker.put(2);
      await start(() => clock.sleep(1_000));
      bq.pause();
      await clock.advance(0);
      assert.equal(broker.requeued[0], 1);
    }));
}

test("Kafka: a recall before a rebalance requeues what waits as a pause does, and stays in the group", () =>
  withBroker(KAFKA_BY_KEY, { concurrency: 2 }, async ({ broker, clock, seen, start }) => {
    broker.put(keyed("aaa"));
    await start(() => clock.sleep(1_000));
    broker.subscriptions[0]!.recall!();
    await clock.advance(0);
    assert.deepEqual({
      requeued: broker.requeued,
      causes: seen.of("returned").map(({ cause }) => cause),
      subscriptions: broker.subscriptions.length,
    }, { requeued: [1, 2], causes: ["paused", "paused"], subscriptions: 1 });
  }));

test("Pulsar: a recall replaces the consumer", () =>
  withBroker(PULSAR, {}, async ({ broker, clock, start }) => {
    await start(() => {});
    broker.subscriptions[0]!.recall!();
    await clock.advance(0);
    const { subscriptions, receiving } = broker;
    assert.deepEqual({ made: subscriptions.length, receiving }, { made: 2, receiving: 1 });
  }));

test("Redis: a requeue through two subscriptions begins with the newer, as each goes to the head", () =>
  withBroker({ ...REDIS, receiveMs: 100 }, { concurrency: ONE_KEY }, async (fixture) => {
    const { bq, broker, clock, start } = fixture;
    broker.put(2);
    await start(() => clock.sleep(5_000));
    await clock.advance(100);
    broker.put(1);
    await clock.advance(10);
    // This pause ends before the open receive answers, so it requeues nothing.
    bq.pause();
    await clock.advance(10);
    bq.resume();
    await clock.advance(100);
    broker.put(2);
    await clock.advance(500);
    bq.pause();
    await clock.advance(0);
    assert.deepEqual(broker.requeued, [3, 4, 1, 2]);
  }));
