/**
 * Tests that a worker suspends its prefetch while handlers keep blocking the event loop
 * (`runtime/flow/prefetch.ts`).
 *
 * A blocked worker cannot requeue what it has prefetched. So each _block_ suspends prefetch for
 * twice the number of runs since the previous block, and for at least 1,000 runs.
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

/** Creates a clock whose `block()` jumps ahead by `BLOCK_MS`, so that pending timers fire late. */
function blockableClock() {
  const fake = fakeClock();
  let blockedMs = 0;
  let nextBlock = new AbortController();
  const elapsed = () => fake.elapsed() + blockedMs;
  async function sleep(ms: number, signal = new AbortController().signal) {
    const dueMs = elapsed() + ms;
    do {
      const remainingMs = Math.max(0, dueMs - elapsed());
      await fake.sleep(remainingMs, AbortSignal.any([signal, nextBlock.signal]));
    } while (!signal.aborted && elapsed() < dueMs);
  }
  function block() {
    const thisBlock = nextBlock;
    blockedMs += BLOCK_MS;
    nextBlock = new AbortController();
    thisBlock.abort();
  }
  return { clock: { now: () => fake.now() + blockedMs, elapsed, sleep }, fake, block };
}

interface Scenario {
  /** The numbers of the messages whose handlers block the event loop. */
  blocking: number[];
  /** The numbers of the messages at whose start the prefetch is checked, in ascending order. */
  watched: number[];
  options?: BabelQueueOptions;
}

/** Runs 1 ms handlers. Returns, for each watched message, whether the worker also held others. */
async function observePrefetch({ blocking, watched, options = {} }: Scenario) {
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
  return Object.fromEntries(held.map((count, index) => [watched[index], count > 0]));
}

test("after a handler blocks the event loop, nothing is prefetched when the next ones block", async () => {
  const blocking = [400, 800, 1_200];
  const hasPrefetchedAt = await observePrefetch({ blocking, watched: blocking });
  assert.deepEqual(hasPrefetchedAt, { 400: true, 800: false, 1_200: false });
});

test("prefetch stays suspended between rare blocks, and resumes once they stop", async () => {
  const blocking = [100, 1_400, 2_700];
  const hasPrefetchedAt = await observePrefetch({ blocking, watched: [...blocking, 5_500] });
  // The first block suspends prefetch for 1,000 runs, and each later block for 2 × 1,300 runs.
  assert.deepEqual(hasPrefetchedAt, { 100: true, 1_400: true, 2_700: false, 5_500: true });
});

test("a block does not suspend a prefetch that the option `prefetch` has set", async () => {
  const hasPrefetchedAt = await observePrefetch({
    blocking: [100],
    watched: [100, 500],
    options: { prefetch: 20 },
  });
  assert.deepEqual(hasPrefetchedAt, { 100: true, 500: true });
});
