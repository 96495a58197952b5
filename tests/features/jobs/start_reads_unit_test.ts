/**
 * Tests the read of a job's record before its handler starts (`features/jobs/start_reads.ts`).
 *
 * The worker has 20 slots, holds all jobs in memory, and reaches its store over a link with a fixed
 * round trip on a fake clock. A _near_ client shares that link, and a _far_ one has no delay.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { BabelQueue, memory, MemoryStore } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { fakeClock } from "@bq/core/testing";
import type { Transport } from "@bq/core/transport";
import { test } from "../../fixtures/harness.ts";
import { JOB } from "./fixture.ts";

const SLOTS = 20;
const JOB_COUNT = 200;
const TRIP_MS = 20;

/** The memory transport allows no prefetch of its own. */
function withPrefetch(transport: Transport): Transport {
  return { ...transport, policy: { ...transport.policy, maxLookAhead: JOB_COUNT } };
}

class Scene {
  readonly clock = fakeClock();
  readonly started: number[] = [];
  /** How long each free slot has waited for its next handler. */
  readonly slotWaitsMs: number[] = [];
  /** The number of ids in each read of records. */
  readonly readSizes: number[] = [];
  ids: string[] = [];
  replyMs: number;
  isDown = false;
  readonly worker: BabelQueue;
  readonly near: Jobs;
  readonly far: Jobs;
  readonly #web: BabelQueue;

  constructor(tripMs: number, isServerKnown: boolean) {
    const { clock } = this;
    const store = new MemoryCompanionStore();
    this.replyMs = tripMs / 2;
    const distantStore = new Proxy(store, {
      get: (_, name: "find" | "place") => {
        if (name === "place") return isServerKnown ? store : undefined;
        if (typeof store[name] !== "function") return store[name];
        return async (...args: [string[]]) => {
          if (name === "find") this.readSizes.push(args[0].length);
          await clock.sleep(tripMs / 2);
          if (this.isDown) throw new Error("the store is down");
          const reply = await store[name](...args);
          await clock.sleep(this.replyMs);
          return reply;
        };
      },
    });
    const queues = new MemoryStore();
    const clientOn = (companionStore: MemoryCompanionStore) =>
      new BabelQueue(withPrefetch(memory({ store: queues })), {
        clock,
        companion: defineCompanion(companionStore),
        deadLetter: true,
        concurrency: SLOTS,
        prefetch: JOB_COUNT,
        onEvent() {},
      });
    this.#web = clientOn(store);
    this.worker = clientOn(distantStore);
    this.far = new Jobs(this.#web);
    this.near = new Jobs(this.worker);
  }

  /** Publishes the jobs, and starts the worker. `work` gets each job's number. */
  async start(work: (n: number) => Promise<unknown>): Promise<void> {
    const numbers = Array.from({ length: JOB_COUNT }, (_, n) => n);
    this.ids = await Promise.all(numbers.map((n) => this.far.publish(JOB, { n })));
    const freedAtMs: number[] = [];
    this.near.handle<{ n: number }>(JOB, async ({ n }) => {
      this.started.push(n);
      if (freedAtMs.length > 0) this.slotWaitsMs.push(this.clock.elapsed() - freedAtMs.shift()!);
      await work(n);
      freedAtMs.push(this.clock.elapsed());
    });
    void this.worker.run();
  }

  /** Takes from one to three round trips, so that the slots come free at different times. */
  readonly shortJob = (n: number) => this.clock.sleep(TRIP_MS + n * 7 % (2 * TRIP_MS));

  async close(): Promise<void> {
    await Promise.all([this.worker.close(), this.#web.close(), this.clock.advance(40_000)]);
  }
}

function sceneTest(
  name: string,
  body: (scene: Scene) => Promise<void>,
  { tripMs = TRIP_MS, isServerKnown = true } = {},
): void {
  test(name, async () => {
    const scene = new Scene(tripMs, isServerKnown);
    await body(scene).finally(() => scene.close());
  });
}

const sum = (values: readonly number[]) => values.reduce((total, value) => total + value, 0);

sceneTest(
  "a free slot hardly waits, a record is read about once, and the reads end with the jobs",
  async (scene) => {
    await scene.start(scene.shortJob);
    await scene.clock.advance(2_000);

    assert.equal(scene.started.length, JOB_COUNT);
    // Early reads begin once each slot has started two jobs.
    const waitsMs = scene.slotWaitsMs.slice(3 * SLOTS);
    const meanMs = sum(waitsMs) / waitsMs.length;
    assert.ok(meanMs < 0.15 * TRIP_MS, `a slot waits for ${meanMs} ms`);
    assert.ok(sum(scene.readSizes) <= 1.3 * JOB_COUNT, `the reads have ${scene.readSizes} ids`);
    const readCount = scene.readSizes.length;
    await scene.clock.advance(2_000);
    assert.equal(scene.readSizes.length, readCount);
  },
);

for (
  const { what, options, jobMs } of [
    { what: "a store that may route by tenant", options: { isServerKnown: false }, jobMs: 30 },
    { what: "a store that is less than 1 ms away", options: { tripMs: 0.5 }, jobMs: 1 },
    // An eighth of the slots come free in a round trip only if a job and its read take eight trips.
    { what: "jobs that take 15 round trips", options: { tripMs: 10 }, jobMs: 150 },
  ]
) {
  sceneTest(`with ${what}, each record is read once`, async (scene) => {
    // The first jobs spread the slots evenly over the length of a job.
    await scene.start((n) => scene.clock.sleep(n < SLOTS ? jobMs * (n + 1) / SLOTS : jobMs));
    await scene.clock.advance(3_000);

    assert.equal(scene.started.length, JOB_COUNT);
    assert.equal(sum(scene.readSizes), JOB_COUNT);
  }, options);
}

sceneTest("a job does not start if its cancel has returned before it had a slot", async (scene) => {
  const late: number[] = [];
  const cancelled = new Set<number>();
  await scene.start(async (n) => {
    if (cancelled.has(n)) late.push(n);
    // A cancel takes two round trips, and by then this job is about the next in line.
    const target = n + SLOTS;
    if (n % 5 !== 0 || target >= JOB_COUNT) return await scene.shortJob(n);
    await scene.near.cancel(scene.ids[target]!);
    cancelled.add(target);
  });
  await scene.clock.advance(3_000);

  assert.deepEqual(late, []);
  assert.ok(scene.started.length < JOB_COUNT, "no cancel came in time");
});

sceneTest("a job does not inherit the async context that another has entered", async (scene) => {
  const tenant = new AsyncLocalStorage<number>();
  const inherited: number[] = [];
  // A part has no extension in its `meta`, so the companion gives it no async context of its own.
  const part = { message: JOB, data: { n: 0 }, queue: "default" };
  await scene.far.publish(JOB, {}, { queue: "parents", after: Array(JOB_COUNT).fill(part) });
  await scene.start((n) => {
    if (tenant.getStore() !== undefined) inherited.push(n);
    tenant.enterWith(n);
    return scene.shortJob(n);
  });
  await scene.clock.advance(4_000);

  assert.equal(scene.started.length, 2 * JOB_COUNT);
  assert.equal(inherited.length, 0);
});

for (const canceller of ["near", "far"] as const) {
  sceneTest(`an early read does not hide a cancel by the ${canceller} client`, async (scene) => {
    const gate = Promise.withResolvers<void>();
    let atGate = 0;
    await scene.start(async (n) => {
      if (n < 100) return await scene.shortJob(n);
      atGate++;
      await gate.promise;
    });
    while (atGate < SLOTS) await scene.clock.advance(1);
    const cancels = Promise.all(
      scene.ids.slice(100 + SLOTS).map((id) => scene[canceller].cancel(id)),
    );
    // Another process's cancel takes effect within two round trips and 10 ms.
    const marginMs = canceller === "far" ? 2 * TRIP_MS + 10 : 0;
    void cancels.then(() => marginMs > 0 ? scene.clock.sleep(marginMs) : undefined).then(() =>
      gate.resolve()
    );
    await scene.clock.advance(10_000);

    assert.equal(scene.started.length, 100 + SLOTS);
  });
}

sceneTest("a job does not join a read whose reply is overdue", async (scene) => {
  const gate = Promise.withResolvers<void>();
  let atGate = 0;
  await scene.start(async (n) => {
    if (n < 100) return await scene.shortJob(n);
    // A read for the next jobs is in flight when the last slot fills. Its reply is held up.
    if (++atGate === SLOTS) scene.replyMs = 3_000;
    await gate.promise;
  });
  while (atGate < SLOTS) await scene.clock.advance(1);
  await scene.clock.advance(10 * TRIP_MS);
  await Promise.all(scene.ids.slice(100 + SLOTS).map((id) => scene.far.cancel(id)));

  gate.resolve();
  scene.replyMs = TRIP_MS / 2;
  await scene.clock.advance(10_000);

  assert.equal(scene.started.length, 100 + SLOTS);
});

sceneTest(
  "after the store has failed a read that jobs had joined, each job runs once",
  async (scene) => {
    await scene.start(scene.shortJob);
    while (scene.started.length < 100) await scene.clock.advance(1);

    scene.isDown = true;
    await scene.clock.advance(500);
    scene.isDown = false;
    await scene.clock.advance(30_000);

    assert.equal(scene.started.length, JOB_COUNT);
    assert.equal(new Set(scene.started).size, JOB_COUNT);
  },
);
