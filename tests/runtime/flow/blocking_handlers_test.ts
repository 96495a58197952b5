/**
 * A worker stops prefetching while its handlers keep blocking the event loop.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, type BabelQueueOptions } from "@bq/core";
import { fakeClock } from "@bq/core/testing";
import { advanceUntilSettled, URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { REDIS } from "../traits/brokers.ts";
import { SimulatedBroker } from "../traits/simulated_broker.ts";

const BLOCK_MS = 2_000;

/** A block moves the time at once, and the timers that it has passed fire late. */
function blockableClock() {
  const fake = fakeClock();
  let [blockedMs, blocked] = [0, new AbortController()];
  const elapsed = () => fake.elapsed() + blockedMs;
  async function sleep(ms: number, signal = new AbortController().signal) {
    const dueMs = elapsed() + ms;
    do await fake.sleep(
      Math.max(0, dueMs - elapsed()),
      AbortSignal.any([signal, blocked.signal]),
    ); while (!signal.aborted && elapsed() < dueMs);
  }
  function block() {
    const before = blocked;
    [blockedMs, blocked] = [blockedMs + BLOCK_MS, new AbortController()];
    before.abort();
  }
  return { clock: { now: () => fake.now() + blockedMs, elapsed, sleep }, fake, block };
}

/** Runs quick messages, of which `blocking` compute. Returns how many others the worker held at each of `watched`. */
async function heldAt(watched: number[], blocking: number[], options: BabelQueueOptions = {}) {
  const { clock, fake, block } = blockableClock();
  const broker = new SimulatedBroker({ ...REDIS, receiveMs: 2 });
  const bq = new BabelQueue(broker, { deadLetter: true, clock, onEvent() {}, ...options });
  const held: number[] = [];
  bq.handle(URN, async ({ n }) => {
    if (watched.includes(Number(n))) held.push(bq.health().queues[0]!.inFlight - 1);
    if (blocking.includes(Number(n))) block();
    await clock.sleep(1);
  });
  broker.put(watched.at(-1)! + 100);
  const running = bq.run();
  while (held.length < watched.length) await fake.advance(100);
  await advanceUntilSettled(Promise.all([bq.close(), running]), fake);
  return held;
}

const prefetches = (held: number[]) => held.map((count) => count > 0);

test("after a handler has blocked the event loop, the next such handler holds no other message", async () => {
  const blocking = [400, 800, 1_200];
  assert.deepEqual(prefetches(await heldAt(blocking, blocking)), [true, false, false]);
});

test("the prefetch stays closed between rare blocks, and opens when they have ended", async () => {
  const blocking = [100, 1_400, 2_700];
  const held = await heldAt([...blocking, 5_500], blocking);
  assert.deepEqual(prefetches(held), [true, true, false, true]);
});

test("a block leaves the option `prefetch` alone", async () => {
  assert.deepEqual(prefetches(await heldAt([100, 500], [100], { prefetch: 20 })), [true, true]);
});
