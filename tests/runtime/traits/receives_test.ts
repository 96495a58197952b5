/**
 * Tests when the worker calls `receive` on each broker, and for how many messages
 * (`Window.nextReceive` in `runtime/flow/window.ts`).
 *
 * `broker.asked` lists the `max` of each receive. The option `prefetch` includes the running
 * messages, so 41 with one handler slot means 40 prefetched messages.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { test } from "../../fixtures/harness.ts";
import { PULSAR, REDIS, SERVICE_BUS, SQS, SQS_BUSY } from "./brokers.ts";
import { withBroker } from "./fixture.ts";

test("Pulsar: the free slots are divided evenly between the two concurrent receives", () =>
  withBroker(PULSAR, { concurrency: 10 }, async ({ broker, start }) => {
    await start(() => {});
    assert.deepEqual(broker.asked, [5, 5]);
  }));

test("SQS: each long poll requests the maximum of ten messages, and the last requests the rest", () =>
  withBroker(SQS_BUSY, { concurrency: 25 }, async ({ broker, start }) => {
    await start(() => {});
    assert.deepEqual(broker.asked, [10, 10, 5]);
  }));

test("SQS: the worker prefetches only with full receives, because each one costs money", () =>
  withBroker(SQS, { prefetch: 11 }, async ({ broker, clock, start }) => {
    broker.put(100);
    await start(() => clock.sleep(10));
    await clock.advance(300);
    // 30 messages finish in 300 ms, so three refills follow the first receive.
    assert.deepEqual(broker.asked, [10, 10, 10, 10]);
  }));

test("Service Bus: the worker refills its prefetch only when it can request a message for every slot", () =>
  withBroker(SERVICE_BUS, { concurrency: 10, prefetch: 20 }, async ({ broker, clock, start }) => {
    broker.put(100);
    // The handlers finish one after another.
    await start((n) => clock.sleep(100 + n));
    await clock.advance(300);
    // Two rounds of ten handlers finish in 300 ms.
    assert.deepEqual(broker.asked, [20, 10, 10]);
  }));

test("Redis: the worker receives again when a quarter of its prefetch is used", () =>
  withBroker(
    { ...REDIS, subscription: { receiveBatchSize: 100 } },
    { prefetch: 41 },
    async ({ broker, clock, start }) => {
      broker.put(100);
      await start(() => clock.sleep(10));
      await clock.advance(200);
      // 20 messages finish in 200 ms, which makes two refills of 40 / 4.
      assert.deepEqual(broker.asked, [41, 10, 10]);
    },
  ));
