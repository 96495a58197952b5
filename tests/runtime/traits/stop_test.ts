/**
 * Tests what `stop()` does with messages that have not started (`runtime/worker/`, and `atStop` in
 * `runtime/delivery/choices.ts`). It requeues them, unless the broker would count that as a
 * delivery. Messages are numbered from 0.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { advanceUntilSettled, NOW_MS } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { PULSAR_KEY_SHARED, REDIS, SQS } from "./brokers.ts";
import { keyed, withBroker } from "./fixture.ts";

for (
  const { title, traits, expected } of [
    {
      title: "Redis: stop() requeues the prefetched messages",
      traits: REDIS,
      expected: { started: [0], requeued: [1, 2] },
    },
    {
      title: "SQS: stop() runs the prefetched messages, because a requeue would use a delivery",
      traits: SQS,
      expected: { started: [0, 1, 2], requeued: [] },
    },
  ]
) {
  test(
    title,
    () =>
      withBroker(traits, { prefetch: 3 }, async ({ bq, broker, clock, start, started }) => {
        broker.put(3);
        await start(() => clock.sleep(100));
        await advanceUntilSettled(bq.stop(), clock);
        assert.deepEqual({ started, requeued: broker.requeued }, expected);
      }),
  );
}

test("Pulsar: stop() requeues a waiting message, even if another key has overtaken it", () =>
  withBroker(
    PULSAR_KEY_SHARED,
    { concurrency: 2 },
    async ({ bq, broker, clock, start, started }) => {
      broker.put(keyed("aab"));
      await start(() => clock.sleep(100));
      await advanceUntilSettled(bq.stop(), clock);
      assert.deepEqual({ started, requeued: broker.requeued }, { started: [0, 2], requeued: [1] });
    },
  ));

test("SQS: a message that arrives after stop() is requeued only while its lease lasts", () =>
  withBroker({ ...SQS, receiveMs: 60_000 }, { concurrency: 2 }, async (fixture) => {
    const { bq, broker, clock, seen, start } = fixture;
    // Both messages arrive at 60 s, when only the second still has its lease.
    broker.put([{ leaseUntilMs: NOW_MS + 30_000 }, { leaseUntilMs: NOW_MS + 90_000 }]);
    await start(() => {});
    await advanceUntilSettled(bq.stop(), clock);
    await clock.advance(60_000);
    const lost = seen.of("leaseLost").length;
    assert.deepEqual({ requeued: broker.requeued, lost }, { requeued: [1], lost: 1 });
  }));
