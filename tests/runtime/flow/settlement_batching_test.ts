/**
 * Tests when a worker sends its settlements (`runtime/worker/settlement_batcher.ts`).
 *
 * While prefetched messages keep all handler slots busy, the worker _defers_ settlements to the end
 * of the event-loop turn, so that handlers which finish in separate callbacks share one `settle`
 * and one `receive`.
 *
 * The tests need the system clock, because a worker on a fake clock never defers. They freeze its
 * elapsed time, or the worker would mistake a stall of the machine for a CPU-bound handler.
 *
 * @module
 * @level unit
 * @portable long
 */

import { BabelQueue, type BabelQueueOptions } from "@bq/core";
import { fakeClock } from "@bq/core/testing";
import assert from "node:assert/strict";
import { setImmediate } from "node:timers";
import { URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { REDIS } from "../traits/brokers.ts";
import { SimulatedBroker } from "../traits/simulated_broker.ts";

const nextTurn = () => new Promise((resolve) => setImmediate(resolve));

interface Setup {
  readonly bq: BabelQueue;
  /** For each handler that has started, a function that resolves it. */
  readonly resolvers: (() => void)[];
  /** The number of deliveries in each call of `settle`. */
  readonly settleSizes: number[];
  /** The number of messages requested in each call of `receive`. */
  readonly receiveSizes: number[];
  /** Finishes handler `n` as an I/O callback does: its microtasks run before the next callback. */
  finishHandler(n: number): Promise<void>;
  /** Lets time pass without a turn of the event loop. */
  blockEventLoop(ms: number): void;
}

/** Runs `work` once 10 handlers are running. The worker prefetches up to 90 further messages. */
async function withTenRunning(
  messages: number,
  work: (setup: Setup) => Promise<void>,
  options: BabelQueueOptions = {},
) {
  const { now } = performance;
  let elapsedMs = performance.now();
  performance.now = () => elapsedMs;
  const broker = new SimulatedBroker(REDIS);
  const bq = new BabelQueue(broker, {
    deadLetter: true,
    concurrency: 10,
    prefetch: 100,
    ...options,
  });
  const resolvers: (() => void)[] = [];
  const settleSizes: number[] = [];
  const receiveSizes: number[] = [];
  bq.use({
    name: "count",
    subscription: (inner) => ({
      ...inner,
      receive: (max, waitMs) => {
        receiveSizes.push(max);
        return inner.receive(max, waitMs);
      },
      settle: (batch) => {
        settleSizes.push(batch.length);
        return inner.settle(batch);
      },
    }),
  });
  bq.handle(URN, () => new Promise<void>((resolve) => resolvers.push(resolve)));
  broker.put(messages);
  const running = bq.run();
  while (resolvers.length < 10) await nextTurn();
  const finishHandler = async (n: number) => {
    resolvers[n]!();
    for (let job = 0; job < 200; job++) await undefined;
  };
  try {
    await work({
      bq,
      resolvers,
      settleSizes,
      receiveSizes,
      finishHandler,
      blockEventLoop: (ms) => void (elapsedMs += ms),
    });
  } finally {
    performance.now = now;
    const closing = bq.close();
    for (const resolve of resolvers) resolve();
    await Promise.all([closing, running]);
  }
}

test("prefetched messages start immediately, and the settlements of one turn are sent together", () =>
  withTenRunning(100, async ({ resolvers, settleSizes, finishHandler }) => {
    for (let n = 0; n < 5; n++) await finishHandler(n);
    assert.equal(resolvers.length, 10 + 5);
    assert.deepEqual(settleSizes, []);

    await nextTurn();
    assert.deepEqual(settleSizes, [5]);
  }));

test("after handlers of 1 ms or more, the next ones start together at the end of the turn", () =>
  withTenRunning(100, async ({ resolvers, settleSizes, finishHandler, blockEventLoop }) => {
    blockEventLoop(5);
    for (let n = 0; n < 5; n++) await finishHandler(n);
    // Only the first handler to finish, which begins the deferral, is replaced immediately.
    assert.equal(resolvers.length, 10 + 1);

    await nextTurn();
    assert.equal(resolvers.length, 10 + 5);
    assert.deepEqual(settleSizes, [5]);
  }));

test("handlers that finish in the same turn share one receive", () =>
  withTenRunning(200, async ({ receiveSizes, finishHandler }) => {
    // Without deferral, the worker would receive once a quarter of its prefetch of 90 is free.
    for (let n = 0; n < 30; n++) await finishHandler(n);
    await nextTurn();
    // The first receive fills the window, and the second replaces the 30 finished messages.
    assert.deepEqual(receiveSizes, [100, 30]);
  }));

test("without prefetched messages, each message is settled immediately", () =>
  withTenRunning(10, async ({ settleSizes, finishHandler }) => {
    for (let n = 0; n < 2; n++) await finishHandler(n);
    assert.deepEqual(settleSizes, [1, 1]);
  }));

test("a CPU-bound handler causes the deferred settlements to be sent within the turn", () =>
  withTenRunning(100, async ({ settleSizes, finishHandler, blockEventLoop }) => {
    await finishHandler(0);
    // After 10 ms of deferral, the next handler to finish causes a `settle`.
    blockEventLoop(15);
    await finishHandler(1);
    assert.deepEqual(settleSizes, [2]);
  }));

test("pause() settles all but the running messages within the turn", () =>
  withTenRunning(100, async ({ bq, settleSizes, finishHandler }) => {
    await finishHandler(0);
    bq.pause();
    await finishHandler(1);
    // Of 100 messages, 11 have started. Two are acknowledged, and the other 89 are requeued.
    assert.equal(settleSizes.reduce((sum, count) => sum + count), 2 + 89);
  }));

test("close() settles all but the running messages within the turn", () =>
  withTenRunning(100, async ({ bq, settleSizes, finishHandler }) => {
    await finishHandler(0);
    void bq.close();
    await finishHandler(1);
    // Of 100 messages, 11 have started. Two are acknowledged, and the other 89 are requeued.
    assert.equal(settleSizes.reduce((sum, count) => sum + count), 2 + 89);
  }));

test("on a fake clock, settlements are not deferred", () =>
  withTenRunning(100, async ({ settleSizes, finishHandler }) => {
    for (let n = 0; n < 2; n++) await finishHandler(n);
    assert.deepEqual(settleSizes, [1, 1]);
  }, { clock: fakeClock() }));

test("after a handler has blocked the event loop, the next settlement is not deferred", () =>
  withTenRunning(100, async ({ settleSizes, finishHandler, blockEventLoop }) => {
    await finishHandler(0);
    // A turn of 75 ms or more counts as blocked.
    blockEventLoop(80);
    await nextTurn();
    await finishHandler(1);
    assert.deepEqual(settleSizes, [1, 1]);
  }));
