/**
 * Tests that no message stays unsettled until RabbitMQ's `consumer_timeout` takes it back
 * (`runtime/worker/`, `runtime/flow/backlog.ts`).
 *
 * The policy's `maxHoldMs` (15 minutes) limits how long a message may wait in the worker.
 * `broker.receiving` is the number of subscriptions that have not been cancelled.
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

test("RabbitMQ: the worker cancels its consumer as soon as a rate limit outlasts maxHoldMs", () =>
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
  test(`RabbitMQ: a worker that is busy beyond maxHoldMs ${behaviour}`, () =>
    withBroker(traits, { handlerTimeoutMs: 2 * HOUR }, async ({ broker, clock, start }) => {
      broker.put(2);
      await start(() => clock.sleep(HOUR));
      await clock.advance(MAX_HOLD_MS - 1_000);
      assert.equal(broker.receiving, 1);
      await clock.advance(2_000);
      assert.equal(broker.receiving, receiving);
    }));
}

test("RabbitMQ: a prefetched message is requeued after waiting for maxHoldMs", () =>
  withBroker(RABBITMQ_POLLED, { prefetch: 2, handlerTimeoutMs: 2 * HOUR }, async (fixture) => {
    const { broker, clock, start } = fixture;
    broker.put(2);
    await start(() => clock.sleep(HOUR));
    await clock.advance(MAX_HOLD_MS - 1_000);
    assert.deepEqual(broker.requeued, []);
    await clock.advance(2_000);
    assert.deepEqual(broker.requeued, [1]);
  }));

test("RabbitMQ: a batch with a longer maxWaitMs runs at 90% of maxHoldMs", () =>
  withBroker(RABBITMQ, {}, async ({ bq, broker, clock, start }) => {
    bq.handleBatch(URN, () => {}, { maxWaitMs: HOUR });
    broker.put(1);
    await start();
    await clock.advance(MAX_HOLD_MS);
    assert.deepEqual(broker.settled, [
      { n: 0, settlement: { kind: "ack" }, atMs: 0.9 * MAX_HOLD_MS },
    ]);
  }));

test("RabbitMQ: the message that uses up a shared daily rate limit still runs", () => {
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

const DEFAULT_TIMEOUT_MS = HOUR / 2;
const SETTLE_MARGIN_MS = 25_000;

// From version 4.3 on, the broker's timeout (30 minutes by default) is exact. So a handler timeout
// of at least that length is shortened, to leave time for the retry. An unknown version may be new.
const HUNG_HANDLERS = [
  { version: "4.3.6", failsAtMs: DEFAULT_TIMEOUT_MS - SETTLE_MARGIN_MS },
  { version: "4.10.0", failsAtMs: DEFAULT_TIMEOUT_MS - SETTLE_MARGIN_MS },
  { version: undefined, failsAtMs: DEFAULT_TIMEOUT_MS - SETTLE_MARGIN_MS },
  { version: "4.3.6", timeoutMs: HOUR, failsAtMs: HOUR - SETTLE_MARGIN_MS },
  { version: "4.3.6", timeoutMs: HOUR / 3, failsAtMs: HOUR / 3 },
  { version: "4.2.5", failsAtMs: DEFAULT_TIMEOUT_MS },
  { version: "3.13.7", failsAtMs: DEFAULT_TIMEOUT_MS },
];

for (const { version, timeoutMs, failsAtMs } of HUNG_HANDLERS) {
  const subscription = { handlerTimeoutOf: (ms: number) => handlerTimeoutOn(version, ms) };
  test(`RabbitMQ ${version ?? "of unknown version"}: a hung handler fails after ${failsAtMs} ms`, () =>
    withBroker({ ...RABBITMQ, subscription }, {}, async ({ bq, broker, clock, start }) => {
      bq.handle(URN, () => new Promise(() => {}), timeoutMs ? { timeoutMs } : {});
      broker.put(1);
      await start();
      await clock.advance(failsAtMs);
      const settled = broker.settled.map(({ settlement, atMs }) => ({
        kind: settlement.kind,
        atMs,
      }));
      assert.deepEqual(settled, [{ kind: "retry", atMs: failsAtMs }]);
    }));
}
