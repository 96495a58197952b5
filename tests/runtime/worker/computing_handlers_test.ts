/**
 * Handlers that compute leave turns to the event loop, whatever the broker.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { drain, fakeClock } from "@bq/core/testing";
import { systemClock } from "@bq/core/transport";
import { URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { KAFKA, PULSAR, RABBITMQ, REDIS, SERVICE_BUS, SQS } from "../traits/brokers.ts";
import { SimulatedBroker } from "../traits/simulated_broker.ts";

const QUIET = { deadLetter: true, onEvent() {} };

/** Runs a test in which only `compute` moves the time. Returns the most work between two turns of the timers. */
async function longestWork(run: (compute: (ms: number) => void) => Promise<void>) {
  const { elapsed } = systemClock;
  let [workedMs, inTurnMs, longestMs] = [0, 0, 0];
  const turns = setInterval(() => inTurnMs = 0, 0);
  systemClock.elapsed = () => workedMs;
  try {
    await run((ms) => {
      workedMs += ms;
      longestMs = Math.max(longestMs, inTurnMs += ms);
    });
    return longestMs;
  } finally {
    clearInterval(turns);
    systemClock.elapsed = elapsed;
  }
}

const SET_UPS: Record<string, (bq: BabelQueue, work: () => void) => unknown> = {
  "a plain handler": (bq, work) => bq.handle(URN, work),
  "a handler behind a plugin that waits": (bq, work) =>
    bq.use((_, next) => Promise.resolve().then(() => next())).handle(URN, work),
  "a batch handler": (bq, work) => bq.handleBatch(URN, work, { maxSize: 1, maxWaitMs: 0 }),
};

for (const [name, setUp] of Object.entries(SET_UPS)) {
  test(`the event loop turns after about 100 ms of ${name}`, async () => {
    for (const traits of [REDIS, RABBITMQ, KAFKA, PULSAR, SQS, SERVICE_BUS]) {
      for (const concurrency of [1, 100]) {
        const broker = new SimulatedBroker(traits);
        const longestMs = await longestWork(async (compute) => {
          const bq = new BabelQueue(broker, { ...QUIET, concurrency });
          setUp(bq, () => compute(30));
          broker.put(150);
          const { handled } = await drain(bq);
          await bq.close();
          assert.equal(handled, 150);
        });
        assert.ok(longestMs <= 150, `${broker.name}, ${concurrency}: ${longestMs} ms`);
      }
    }
  });
}

test("two queues whose handlers compute take turns", async () => {
  const order: string[] = [];
  await longestWork(async (compute) => {
    const bq = new BabelQueue(memory(), { ...QUIET, concurrency: 10 });
    bq.handle(URN, (_, { queue }) => (order.push(queue), compute(200)));
    for (const queue of "ab".repeat(10)) await bq.publish(URN, {}, { queue });
    await Promise.all([..."ab"].map((queue) => drain(bq, { queue })));
    await bq.close();
  });
  assert.equal(order.length, 20);
  assert.doesNotMatch(order.join(""), /aaaa|bbbb/);
});

for (const fakes of ["the clock", "the timers"]) {
  test(`drain() runs handlers that compute, and what they publish, while a test fakes ${fakes}`, async () => {
    const real = globalThis.setTimeout;
    const clock = fakes === "the clock" ? fakeClock() : systemClock;
    if (clock === systemClock) globalThis.setTimeout = (() => 0) as never;
    try {
      const bq = new BabelQueue(memory(), { ...QUIET, clock, concurrency: 10 });
      bq.handle(URN, ({ n }, { publish }) => {
        for (const untilMs = performance.now() + 60; performance.now() < untilMs;);
        if (n === 4) return publish(URN, { n: 5 });
      });
      for (let n = 0; n < 5; n++) await bq.publish(URN, { n });
      assert.equal((await drain(bq)).handled, 6);
      await bq.close();
    } finally {
      globalThis.setTimeout = real;
    }
  });
}
