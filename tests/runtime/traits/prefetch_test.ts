/**
 * Tests how many messages the worker prefetches from each broker (`runtime/flow/prefetch.ts`,
 * `runtime/worker/`).
 *
 * _Excess prefetch_ is the prefetched messages that have waited 250 ms for a slot, because the
 * handlers have become slow. `broker.mostUnsettled` is the peak number of messages in the worker,
 * and `broker.sizes` lists the prefetch limits that the worker has set on the consumer.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { bytes } from "../../fixtures/bytes.ts";
import { envelope } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import {
  KAFKA,
  RABBITMQ,
  RABBITMQ_POLLED,
  REDIS,
  SERVICE_BUS,
  SERVICE_BUS_SESSIONS,
  SQS,
} from "./brokers.ts";
import { type BrokerFixture, ONE_KEY, withBroker } from "./fixture.ts";

/** Runs 30 quick handlers, so that the worker prefetches, and then a slow one for two seconds. */
async function runQuickThenSlow({ broker, clock, start }: BrokerFixture): Promise<void> {
  broker.put(60);
  await start((n) => n === 30 ? clock.sleep(5_000) : undefined);
  await clock.advance(2_000);
}

for (const [name, traits] of Object.entries({ Redis: REDIS, RabbitMQ: RABBITMQ })) {
  test(`${name}: when the handler becomes slow, the excess prefetch is requeued`, () =>
    withBroker({ ...traits, receiveMs: 1 }, {}, async (fixture) => {
      await runQuickThenSlow(fixture);
      const { requeued, unsettled } = fixture.broker;
      // Only the slow message, number 30, stays in the worker.
      assert.deepEqual({ firstRequeued: requeued[0], unsettled }, {
        firstRequeued: 31,
        unsettled: 1,
      });
      assert.deepEqual(requeued, fixture.broker.answers.flat().filter((n) => n > 30));
    }));
}

test("Service Bus: excess prefetch waits, because a requeue would use a delivery", () =>
  withBroker({ ...SERVICE_BUS, receiveMs: 1 }, {}, async (fixture) => {
    await runQuickThenSlow(fixture);
    const { requeued, unsettled, receiving } = fixture.broker;
    assert.ok(unsettled > 1, `${unsettled} unsettled`);
    assert.deepEqual({ requeued, receiving }, { requeued: [], receiving: 1 });
  }));

test("Kafka: the worker does not prefetch, even for quick handlers", () =>
  withBroker({ ...KAFKA, receiveMs: 1 }, {}, async (fixture) => {
    await runQuickThenSlow(fixture);
    const { started, broker: { mostUnsettled } } = fixture;
    // The 30 quick messages and the slow one have started.
    assert.deepEqual({ started: started.length, mostUnsettled }, { started: 31, mostUnsettled: 1 });
  }));

test("Kafka: records for another handler that arrive while a batch fills wait, and are not requeued", () =>
  withBroker(KAFKA, {}, async ({ bq, broker, clock, start }) => {
    const click = "urn:babel:site:click";
    bq.handleBatch(click, () => {}, { maxSize: 10 });
    broker.put(Array(20).fill({ body: bytes(envelope({ job: `"${click}"` })) }));
    broker.put(20);
    await start(() => clock.sleep(5_000));
    await clock.advance(2_000);
    assert.ok(broker.unsettled > 2, `${broker.unsettled} unsettled`);
    assert.deepEqual(broker.requeued, []);
  }));

test("SQS: the worker prefetches at most the ten messages of one receive", () =>
  withBroker({ ...SQS, receiveMs: 1 }, { concurrency: 10 }, async ({ broker, clock, start }) => {
    broker.put(200);
    await start(() => clock.sleep(5));
    await clock.advance(200);
    // Ten messages are running, and ten are prefetched.
    assert.equal(broker.mostUnsettled, 10 + 10);
  }));

test("RabbitMQ: the consumer's prefetch grows while messages wait for their key, and then shrinks", () =>
  withBroker(RABBITMQ, { concurrency: ONE_KEY }, async ({ broker, clock, start }) => {
    broker.put(20);
    await start(() => clock.sleep(100));
    assert.ok(broker.sizes.at(-1)! >= 20, `the prefetch limits were ${broker.sizes}`);
    await clock.advance(5_000);
    assert.equal(broker.sizes.at(-1), ONE_KEY.max);
  }));

for (
  const [name, traits] of Object.entries({
    "RabbitMQ with a fixed consumer": { ...RABBITMQ_POLLED, subscription: { fixedWindow: true } },
    "Service Bus with sessions": SERVICE_BUS_SESSIONS,
  })
) {
  test(`${name}: the worker holds only one message per slot, despite the prefetch option`, () =>
    withBroker(traits, { concurrency: 2, prefetch: 10 }, async ({ broker, clock, start }) => {
      broker.put(10);
      await start(() => clock.sleep(100));
      await clock.advance(1_000);
      assert.equal(broker.mostUnsettled, 2);
    }));
}

test("RabbitMQ: a single handler prefetches nothing while a quorum queue delivers requeued messages", () => {
  let isDeliveringRequeued = false;
  const subscription = {
    get fixedWindow() {
      return isDeliveringRequeued;
    },
  };
  return withBroker({ ...RABBITMQ, subscription, receiveMs: 1 }, {}, async (fixture) => {
    const { broker, clock, start } = fixture;
    await start(() => {});
    isDeliveringRequeued = true;
    broker.put(20);
    await clock.advance(100);
    assert.equal(broker.mostUnsettled, 1);

    isDeliveringRequeued = false;
    broker.put(20);
    await clock.advance(100);
    assert.ok(broker.mostUnsettled > 1, `at most ${broker.mostUnsettled} unsettled`);
  });
});
