/**
 * Tests when a pause or a recall requeues the waiting messages on each broker, and what happens to
 * the subscription (`runtime/worker/`).
 *
 * With a _recall_, the transport asks the worker to requeue its waiting messages, for example
 * before a rebalance. `broker.subscriptions` lists every subscription ever created, and
 * `broker.receiving` counts those that still receive. Messages are numbered from 0, and
 * `keyed("aa")` is two messages with the key "a".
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

/** Starts handlers that take a second, pauses immediately, and resumes after 10 ms. */
async function startPauseAndResume({ bq, clock, start }: BrokerFixture): Promise<void> {
  await start(() => clock.sleep(1_000));
  bq.pause();
  await clock.advance(10);
  bq.resume();
  await clock.advance(10);
}

test("Kafka: a paused worker stays in its consumer group", () =>
  withBroker(KAFKA, {}, async (fixture) => {
    await startPauseAndResume(fixture);
    const { subscriptions, receiving } = fixture.broker;
    assert.deepEqual({ created: subscriptions.length, receiving }, { created: 1, receiving: 1 });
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
    await startPauseAndResume(fixture);
    assert.deepEqual(broker.requeued, [1, 2]);
    await clock.advance(5_000);
    assert.deepEqual(started, [0, 1, 2, 3, 4]);
  }));

for (
  const [name, traits] of Object.entries({
    "RabbitMQ": RABBITMQ,
    "a broker like Pulsar whose requeues lose their position": {
      policy: { ...PULSAR.policy, returnsInPlace: false },
    },
  })
) {
  test(`${name}: resume() subscribes again while the single handler still runs`, () =>
    withBroker(traits, { prefetch: 3 }, async (fixture) => {
      fixture.broker.put(5);
      await startPauseAndResume(fixture);
      assert.equal(fixture.broker.subscriptions.length, 2);
    }));
}

test("Pulsar: resume() subscribes again only when the old consumer has no unsettled key", () => {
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

    // The failed message is settled after its local retry delay of 1 s.
    await clock.advance(1_000);
    assert.equal(broker.subscriptions.length, 2);
  });
});

test("Pulsar: pause() keeps the consumer while a keyed handler runs, so resume() continues immediately", () =>
  withBroker(PULSAR_KEY_SHARED, { concurrency: 2 }, async (fixture) => {
    const { bq, broker, clock, started } = fixture;
    broker.put(keyed("a"));
    await startPauseAndResume(fixture);
    broker.put(keyed("b"));
    await clock.advance(0);
    assert.deepEqual(started, [0, 1]);

    // A pause that outlasts the handlers does cancel the consumer.
    bq.pause();
    await clock.advance(1_000);
    assert.equal(broker.receiving, 0);
  }));

test("Pulsar: stop() during a pause requeues a waiting message without a 'left' warning", () =>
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

test("Pulsar: during a long job, neither slow handlers nor a recall leave a slot idle", () =>
  withBroker(PULSAR_KEY_SHARED, { concurrency: 10 }, async ({ broker, clock, start, started }) => {
    broker.put(Array.from({ length: 800 }, (_, n) => ({ key: `${n}`, orderingUnit: `${n}` })));
    let lastStartMs = 0;
    await start((n) => {
      lastStartMs = clock.elapsed();
      if (n === 0) return clock.sleep(60_000);
      // Nine slow messages fill the other nine slots, while prefetched messages wait.
      const isSlow = n > 100 && n < 110;
      return clock.sleep(isSlow ? 2_000 : 2);
    });
    await clock.advance(1_000);
    broker.subscriptions[0]!.recall!();
    await clock.advance(9_000);
    assert.equal(started.length, 800);
    // Nine slots that are never idle share 9 slow and 790 quick messages.
    const busyMs = (9 * 2_000 + 790 * 2) / 9;
    assert.ok(lastStartMs <= busyMs, `the last message started at ${lastStartMs} ms`);
    // Let the long job finish.
    await clock.advance(60_000);
  }));

test("Redis: resume() receives only once the requeued messages are back, so the order holds", () =>
  withBroker({ ...REDIS, settleMs: 100 }, { concurrency: 2, prefetch: 4 }, async (fixture) => {
    const { broker, clock, started } = fixture;
    broker.put(6);
    await startPauseAndResume(fixture);
    assert.deepEqual(broker.requeued, [2, 3]);
    await clock.advance(4_000);
    assert.deepEqual(started, [0, 1, 2, 3, 4, 5]);
  }));

test("Service Bus: resume() does not wait for requeues, which keep no order anyway", () =>
  withBroker(
    { ...SERVICE_BUS, settleMs: 100 },
    { concurrency: 2, prefetch: 4 },
    async (fixture) => {
      fixture.broker.put(6);
      await startPauseAndResume(fixture);
      // The second receive gets messages 4 and 5 while 2 and 3 are still being requeued.
      assert.deepEqual(fixture.broker.answers, [[0, 1, 2, 3], [4, 5]]);
    },
  ));

test("Redis: pause() waits for a pending receive, and requeues its messages with the waiting ones", () =>
  withBroker({ ...REDIS, receiveMs: 50 }, { prefetch: 3 }, async ({ bq, broker, clock, start }) => {
    broker.put(2);
    await start(() => clock.sleep(1_000));
    await clock.advance(50);
    broker.put(1);
    await clock.advance(10);
    bq.pause();
    await clock.advance(100);
    // Message 2 is put at 50 ms, and its receive takes another 50 ms.
    const settlement = { kind: "return", unstarted: true };
    assert.deepEqual(broker.settled, [
      { n: 1, settlement, atMs: 100 },
      { n: 2, settlement, atMs: 100 },
    ]);
  }));

for (const [name, traits] of Object.entries({ Kafka: KAFKA_BY_KEY, SQS })) {
  test(`${name}: pause() requeues a waiting message immediately, although a receive is pending`, () =>
    withBroker(traits, { concurrency: ONE_KEY }, async ({ bq, broker, clock, start }) => {
      broker.put(2);
      await start(() => clock.sleep(1_000));
      bq.pause();
      await clock.advance(0);
      assert.equal(broker.requeued[0], 1);
    }));
}

test("Kafka: a recall requeues the waiting records, and the worker stays in its consumer group", () =>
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
    assert.deepEqual({ created: subscriptions.length, receiving }, { created: 2, receiving: 1 });
  }));

test("Redis: with messages from two subscriptions, pause() requeues the newer subscription's first", () =>
  withBroker({ ...REDIS, receiveMs: 100 }, { concurrency: ONE_KEY }, async (fixture) => {
    const { bq, broker, clock, start } = fixture;
    broker.put(2);
    await start(() => clock.sleep(5_000));
    await clock.advance(100);
    broker.put(1);
    await clock.advance(10);

    // This pause is over before the pending receive returns, so it requeues nothing.
    bq.pause();
    await clock.advance(10);
    bq.resume();
    await clock.advance(100);

    // Messages 3 and 4 arrive through the second subscription.
    broker.put(2);
    await clock.advance(500);
    bq.pause();
    await clock.advance(0);
    // Redis puts each batch at the head of the queue, so this restores the original order.
    assert.deepEqual(broker.requeued, [3, 4, 1, 2]);
  }));
