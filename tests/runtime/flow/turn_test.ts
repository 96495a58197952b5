/**
 * Tests that handlers which end one callback after another share their settle and their receive.
 * It needs the system's clock, because a worker on a fake one waits for no turn of the event loop. That clock's
 * elapsed time stands still here, since the worker would take a stall of the machine for a handler that computes.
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

const turn = () => new Promise((resolve) => setImmediate(resolve));

interface Setup {
  readonly bq: BabelQueue;
  /** The ends of the handlers that have started. */
  readonly ends: (() => void)[];
  /** The number of deliveries in each call of `settle`. */
  readonly settles: number[];
  /** Ends a handler as a callback does: all promise jobs run before the next one. */
  end(n: number): Promise<void>;
  /** Lets time pass without a turn of the event loop. */
  compute(ms: number): void;
}

async function withTenAtWork(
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
  const [ends, settles] = [[] as (() => void)[], [] as number[]];
  bq.use({
    name: "count",
    subscription: (inner) => ({
      ...inner,
      settle: (batch) => (settles.push(batch.length), inner.settle(batch)),
    }),
  });
  bq.handle(URN, () => new Promise<void>((resolve) => ends.push(resolve)));
  broker.put(messages);
  const running = bq.run();
  while (ends.length < 10) await turn();
  const end = async (n: number) => {
    ends[n]!();
    for (let job = 0; job < 200; job++) await undefined;
  };
  try {
    await work({ bq, ends, settles, end, compute: (ms) => void (elapsedMs += ms) });
  } finally {
    performance.now = now;
    const closing = bq.close();
    for (const end of ends) end();
    await Promise.all([closing, running]);
  }
}

test("the next handlers start at once, and the settles of one turn leave together", () =>
  withTenAtWork(100, async ({ ends, settles, end }) => {
    for (let n = 0; n < 5; n++) await end(n);
    assert.deepEqual({ started: ends.length, settles }, { started: 15, settles: [] });
    await turn();
    assert.deepEqual(settles, [5]);
  }));

test("without prefetched messages, each one is settled at once", () =>
  withTenAtWork(10, async ({ settles, end }) => {
    for (let n = 0; n < 2; n++) await end(n);
    assert.deepEqual(settles, [1, 1]);
  }));

test("handlers that compute do not hold back the settles of those that have finished", () =>
  withTenAtWork(100, async ({ settles, end, compute }) => {
    await end(0);
    compute(15);
    await end(1);
    assert.deepEqual(settles, [2]);
  }));

test("a pause does not wait for the end of the turn", () =>
  withTenAtWork(100, async ({ bq, settles, end }) => {
    await end(0);
    bq.pause();
    await end(1);
    assert.equal(settles.reduce((sum, count) => sum + count), 2 + 89);
  }));

test("a stop does not wait for the end of the turn", () =>
  withTenAtWork(100, async ({ bq, settles, end }) => {
    await end(0);
    void bq.close();
    await end(1);
    assert.equal(settles.reduce((sum, count) => sum + count), 2 + 89);
  }));

test("on a fake clock, no settle waits for the end of the turn", () =>
  withTenAtWork(100, async ({ settles, end }) => {
    for (let n = 0; n < 2; n++) await end(n);
    assert.deepEqual(settles, [1, 1]);
  }, { clock: fakeClock() }));

test("after a handler has computed for long, no settle waits for the end of a turn", () =>
  withTenAtWork(100, async ({ settles, end, compute }) => {
    await end(0);
    compute(80);
    await turn();
    await end(1);
    assert.deepEqual(settles, [1, 1]);
  }));
