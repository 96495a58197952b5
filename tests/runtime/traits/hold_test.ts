/**
 * No message stays unsettled in the worker until the broker's own timeout.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { handlerTimeoutOn } from "../../../transports/rabbitmq/receiving/consumer_timeout.ts";
import { URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { RABBITMQ, RABBITMQ_POLLED } from "./brokers.ts";
import { withBroker } from "./fixture.ts";

const HOUR = 3_600_000;
const MAX_HOLD_MS = RABBITMQ.policy.maxHoldMs!;

test("RabbitMQ: the worker cancels its consumer as soon as a rate limit outlasts the timeout", () =>
  withBroker(RABBITMQ, { rateLimit: { max: 1, perMs: HOUR } }, async (fixture) => {
    const { broker, clock, start, started } = fixture;
    broker.put(2);
    await start(() => {});
    await clock.advance(1_000);
    assert.deepEqual({ started, receiving: broker.receiving }, { started: [0], receiving: 0 });
  }));

for (
  const { behaviour, traits, receiving } of [
    {
      behaviour: "cancels a consumer, to which messages may be pushed",
      traits: RABBITMQ,
      receiving: 0,
    },
    { behaviour: "keeps a subscription that polls", traits: RABBITMQ_POLLED, receiving: 1 },
  ]
) {
  test(`RabbitMQ: a worker that is busy beyond the timeout ${behaviour}`, () =>
    withBroker(traits, { handlerTimeoutMs: 2 * HOUR }, async ({ broker, clock, start }) => {
      broker.put(2);
      await start(() => clock.sleep(HOUR));
      await clock.advance(MAX_HOLD_MS - 1_000);
      assert.equal(broker.receiving, 1);
      await clock.advance(2_000);
      assert.equal(broker.receiving, receiving);
    }));
}

test("RabbitMQ: a prefetched message is requeued at the timeout", () =>
  withBroker(RABBITMQ_POLLED, { prefetch: 2, handlerTimeoutMs: 2 * HOUR }, async (fixture) => {
    const { broker, clock, start } = fixture;
    broker.put(2);
    await start(() => clock.sleep(HOUR));
    await clock.advance(MAX_HOLD_MS - 1_000);
    assert.deepEqual(broker.requeued, []);
    await clock.advance(2_000);
    assert.deepEqual(broker.requeued, [1]);
  }));

test("RabbitMQ: a batch stops gathering before the timeout", () =>
  withBroker(RABBITMQ, {}, async ({ bq, broker, clock, start }) => {
    bq.handleBatch(URN, () => {}, { maxWaitMs: HOUR });
    broker.put(1);
    await start();
    await clock.advance(MAX_HOLD_MS);
    assert.deepEqual(broker.settled, [
      { n: 0, settlement: { kind: "ack" }, atMs: 0.9 * MAX_HOLD_MS },
    ]);
  }));

test("RabbitMQ: the message that uses up a shared limit of a day runs", () => {
  let left = 1;
  const store = {
    take(_: string, { count }: { count: number }) {
      const taken = Math.min(count, left);
      left -= taken;
      return Promise.resolve({ taken, left, waitMs: left > 0 ? 0 : 86_400_000 });
    },
    pause: () => Promise.resolve(),
  };
  const rateLimit = { max: 1, perMs: 86_400_000, store };
  return withBroker(RABBITMQ, { rateLimit }, async ({ broker, start, started }) => {
    broker.put(2);
    await start(() => {});
    assert.deepEqual(started, [0]);
  });
});

for (
  const { version, timeoutMs, endMs } of [
    { version: "4.3.6", endMs: HOUR / 2 - 25_000 },
    { version: "4.10.0", endMs: HOUR / 2 - 25_000 },
    { version: undefined, endMs: HOUR / 2 - 25_000 },
    { version: "4.3.6", timeoutMs: HOUR, endMs: HOUR - 25_000 },
    { version: "4.3.6", timeoutMs: HOUR / 3, endMs: HOUR / 3 },
    { version: "4.2.5", endMs: HOUR / 2 },
    { version: "3.13.7", endMs: HOUR / 2 },
  ]
) {
  const subscription = { handlerTimeoutOf: (ms: number) => handlerTimeoutOn(version, ms) };
  test(`RabbitMQ ${version ?? "of unknown version"}: a hung handler fails after ${endMs} ms`, () =>
    withBroker({ ...RABBITMQ, subscription }, {}, async ({ bq, broker, clock, start }) => {
      bq.handle(URN, () => new Promise(() => {}), timeoutMs ? { timeoutMs } : {});
      broker.put(1);
      await start();
      await clock.advance(endMs);
      const settled = broker.settled.map(({ settlement, atMs }) => [settlement.kind, atMs]);
      assert.deepEqual(settled, [["retry", endMs]]);
    }));
}
