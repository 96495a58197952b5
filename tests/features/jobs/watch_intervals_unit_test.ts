/**
 * Tests how often a watcher reads a job that another client runs (`features/jobs/watching.ts`). The
 * _lag_ is the time from the end of the job's handler until `result()` resolves.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { BabelQueue, memory, MemoryStore } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { type FakeClock, fakeClock } from "@bq/core/testing";
import { advanceUntilSettled } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

const URN = "urn:babel:users:export";

interface Fixture {
  readonly clock: FakeClock;
  /** The watcher's client. Each of its jobs reports progress, and returns the time of its end. */
  readonly jobs: Jobs;
  readCount(): number;
}

/** `traits` replace properties of the store, for the watcher only. */
async function withWatcher(traits: object, work: (fixture: Fixture) => Promise<void>) {
  const [clock, store, queues] = [fakeClock(), new MemoryCompanionStore(), new MemoryStore()];
  let reads = 0;
  const createClient = (isWatcher: boolean): BabelQueue => {
    const view = new Proxy(store, {
      get(target, name) {
        const value = Reflect.get(isWatcher && name in traits ? traits : target, name);
        if (typeof value !== "function") return value;
        return (...args: unknown[]) => {
          if (isWatcher && name === "find") reads++;
          return value.apply(target, args);
        };
      },
    });
    return new BabelQueue(memory({ store: queues }), { clock, companion: defineCompanion(view) });
  };
  const [watcher, worker] = [createClient(true), createClient(false)];
  new Jobs(worker).handle<{ ms: number }>(URN, async ({ ms }, ctx) => {
    for (let doneMs = 0; doneMs < ms; doneMs += 100) {
      await clock.sleep(100, ctx.signal);
      void ctx.progress(doneMs);
    }
    return clock.elapsed();
  });
  void worker.run();
  await work({ clock, jobs: new Jobs(watcher), readCount: () => reads })
    .finally(() => advanceUntilSettled(Promise.all([watcher.close(), worker.close()]), clock));
}

// For a running job, the interval is a quarter of its age and at most four times the age's square
// root, rounded down to a power of two.
const LAGS = [
  { ms: 700, maxLagMs: 64 },
  { ms: 2_700, maxLagMs: 128 },
  { ms: 9_000, maxLagMs: 256 },
];

for (const { ms, maxLagMs } of LAGS) {
  test(`the result of a job of ${ms} ms lags at most ${maxLagMs} ms`, () =>
    withWatcher({}, async ({ clock, jobs }) => {
      const id = await jobs.publish(URN, { ms });
      const lag = jobs.result(id).then((endMs) => clock.elapsed() - Number(endMs));
      await clock.advance(ms + 1_000);
      assert.ok(await lag <= maxLagMs, `the lag is ${await lag} ms`);
    }));
}

test("a late watcher of a job without progress starts with an interval of 256 ms", async () => {
  const [clock, store, queues] = [fakeClock(), new MemoryCompanionStore(), new MemoryStore()];
  const createClient = (): BabelQueue =>
    new BabelQueue(memory({ store: queues }), { clock, companion: defineCompanion(store) });
  const [watcher, worker] = [createClient(), createClient()];
  new Jobs(worker).handle(URN, async (_, ctx) => {
    await clock.sleep(2_100, ctx.signal);
    return clock.elapsed();
  });
  void worker.run();
  const jobs = new Jobs(watcher);
  const id = await jobs.publish(URN, {});
  await clock.advance(2_060);
  const lag = jobs.result(id).then((endMs) => clock.elapsed() - Number(endMs));
  await clock.advance(1_000);
  await advanceUntilSettled(Promise.all([watcher.close(), worker.close()]), clock);

  assert.ok(await lag <= 256, `the lag is ${await lag} ms`);
});

const BUDGETS = [
  // Cloudflare's free plan allows 50 requests.
  { what: "a new job at the edge", traits: { isAtEdge: true }, maxReads: 45 },
  { what: "a new job, if calls cannot be shared", traits: { place: undefined }, maxReads: 45 },
  { what: "a job in a backlog", queue: "unserved", maxReads: 50 },
  { what: "a job that has long been reporting progress", afterMs: 5_000, maxReads: 27 },
];

for (const { what, traits = {}, queue = "default", afterMs = 0, maxReads } of BUDGETS) {
  test(`a watcher makes at most ${maxReads} reads in ten seconds of ${what}`, () =>
    withWatcher(traits, async ({ clock, jobs, readCount }) => {
      const id = await jobs.publish(URN, { ms: 16_000 }, { queue });
      await clock.advance(afterMs);
      const readsBefore = readCount();
      jobs.result(id).catch(() => {});
      await clock.advance(10_000);

      const reads = readCount() - readsBefore;
      assert.ok(reads >= 20 && reads <= maxReads, `${reads} reads`);
    }));
}

test("a watcher reads once in each interval, even if timers fire early", async () => {
  const [clock, store] = [fakeClock(), new MemoryCompanionStore()];
  const find = store.find.bind(store);
  let reads = 0;
  store.find = (...args) => {
    reads++;
    return find(...args);
  };
  const bq = new BabelQueue(memory(), {
    companion: defineCompanion(store),
    clock: {
      now: () => clock.now(),
      elapsed: () => clock.elapsed(),
      sleep: (ms, signal) => clock.sleep(ms > 1 ? ms - 1 : ms, signal),
    },
  });
  const jobs = new Jobs(bq);
  jobs.result(await jobs.publish(URN, {})).catch(() => {});
  await clock.advance(4_000);
  const readsBefore = reads;
  await clock.advance(10 * 512);
  const readsInTenIntervals = reads - readsBefore;
  await advanceUntilSettled(bq.close(), clock);

  assert.equal(readsInTenIntervals, 10);
});
