/**
 * Tests that a worker yields to the event loop between CPU-bound handlers, so that timers still
 * fire (`runtime/delivery/time_slice.ts`).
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

/**
 * Calls `run` while only `compute(ms)`, which simulates CPU work, advances the system clock.
 * Returns the longest stretch of that work during which no timer fired.
 */
async function measureLongestBlockMs(run: (compute: (ms: number) => void) => Promise<void>) {
  const { elapsed } = systemClock;
  let workedMs = 0;
  let blockedMs = 0;
  let longestMs = 0;
  const resetTimer = setInterval(() => blockedMs = 0, 0);
  systemClock.elapsed = () => workedMs;
  try {
    await run((ms) => {
      workedMs += ms;
      blockedMs += ms;
      longestMs = Math.max(longestMs, blockedMs);
    });
    return longestMs;
  } finally {
    clearInterval(resetTimer);
    systemClock.elapsed = elapsed;
  }
}

const HANDLER_KINDS: Record<string, (bq: BabelQueue, work: () => void) => unknown> = {
  "a plain handler": (bq, work) => bq.handle(URN, work),
  "a handler wrapped in an async plugin": (bq, work) =>
    bq.use((_, next) => Promise.resolve().then(() => next())).handle(URN, work),
  "a batch handler": (bq, work) => bq.handleBatch(URN, work, { maxSize: 1, maxWaitMs: 0 }),
};

for (const [name, registerHandler] of Object.entries(HANDLER_KINDS)) {
  test(`the worker yields to the event loop after about 100 ms of CPU work in ${name}`, async () => {
    let longestOfAllMs = 0;
    for (const traits of [REDIS, RABBITMQ, KAFKA, PULSAR, SQS, SERVICE_BUS]) {
      for (const concurrency of [1, 100]) {
        const broker = new SimulatedBroker(traits);
        const label = `${broker.name} at concurrency ${concurrency}`;
        const longestMs = await measureLongestBlockMs(async (compute) => {
          const bq = new BabelQueue(broker, { ...QUIET, concurrency });
          registerHandler(bq, () => compute(30));
          broker.put(150);
          const { handled } = await drain(bq);
          await bq.close();
          assert.equal(handled, 150, `${label} handled ${handled} of 150 messages`);
        });
        // The handler that crosses the 100 ms limit still finishes, so the bound has a margin.
        assert.ok(longestMs <= 150, `${label} blocked the event loop for ${longestMs} ms`);
        longestOfAllMs = Math.max(longestOfAllMs, longestMs);
      }
    }

    // A wait for the broker may let timers fire sooner, so only one case has to reach the limit.
    assert.ok(longestOfAllMs >= 100, `the worker always yielded within ${longestOfAllMs} ms`);
  });
}

test("two queues with CPU-bound handlers alternate, and neither runs four messages in a row", async () => {
  const order: string[] = [];
  await measureLongestBlockMs(async (compute) => {
    const bq = new BabelQueue(memory(), { ...QUIET, concurrency: 10 });
    bq.handle(URN, (_, { queue }) => {
      order.push(queue);
      compute(200);
    });
    for (const queue of "ab".repeat(10)) await bq.publish(URN, {}, { queue });
    await Promise.all([..."ab"].map((queue) => drain(bq, { queue })));
    await bq.close();
  });
  assert.equal(order.length, 20);
  assert.doesNotMatch(order.join(""), /aaaa|bbbb/);
});

for (const faked of ["the clock", "the timers"]) {
  test(`drain() runs CPU-bound handlers, and handles what they publish, while a test fakes ${faked}`, async () => {
    const realSetTimeout = globalThis.setTimeout;
    const clock = faked === "the clock" ? fakeClock() : systemClock;
    if (clock === systemClock) globalThis.setTimeout = (() => 0) as never;
    try {
      const bq = new BabelQueue(memory(), { ...QUIET, clock, concurrency: 10 });
      bq.handle(URN, ({ n }, { publish }) => {
        const untilMs = performance.now() + 60;
        while (performance.now() < untilMs) {
          // Block the event loop in real time.
        }
        if (n === 4) return publish(URN, { n: 5 });
      });
      for (let n = 0; n < 5; n++) await bq.publish(URN, { n });

      // The sixth message is published by the handler of the fifth.
      assert.equal((await drain(bq)).handled, 6);
      await bq.close();
    } finally {
      globalThis.setTimeout = realSetTimeout;
    }
  });
}
