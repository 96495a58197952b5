/**
 * Tests jobs that are held up by a failing companion store, a middleware or a rate limit
 * (`features/jobs/job_worker.ts`).
 *
 * A _plain_ message has an ordinary handler, and does not need the store. A _mark_ is the
 * idempotency plugin's record that a message was handled. The fixture's `fault` makes store calls
 * fail, and `run(ms)` starts the worker and advances the fake clock.
 *
 * @module
 * @level unit
 * @portable long
 */

import type { RateLimitStore } from "@bq/core/rate-limit";
import { idempotent, InMemoryStore, sqlStore, withTransaction } from "@bq/core/idempotency";
import { sqliteExecutor } from "@bq/core/sql";
import { DatabaseSync } from "node:sqlite";
import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { SlidingWindows } from "../../../runtime/limits/sliding_window.ts";
import { test } from "../../fixtures/harness.ts";
import { type Fixture, JOB, rejectAsStoreDown, withJobs } from "./fixture.ts";

const PLAIN = "urn:babel:mails:send";

const refusesWrites = (method: string) => method === "swap" ? rejectAsStoreDown() : undefined;

const PLUGINS: Record<string, (fixture: Fixture) => unknown> = {
  "no plugin": () => {},
  "idempotent": ({ bq, clock }) => bq.use(idempotent(new InMemoryStore({ clock }), { clock })),
  "a middleware": ({ bq }) => bq.use((_, next) => next()),
  "a middleware around idempotent": ({ bq, clock }) =>
    bq.use((_, next) => next()).use(idempotent(new InMemoryStore({ clock }), { clock })),
};

for (const [name, addPlugins] of Object.entries(PLUGINS)) {
  test(`with ${name}, failing result writes hold back jobs but not plain messages, and rerun no job`, () =>
    withJobs({ concurrency: 5 }, async (fixture) => {
      const { bq, jobs, clock, run } = fixture;
      let runs = 0;
      let plainRuns = 0;
      addPlugins(fixture);
      jobs.handle(JOB, async () => {
        await clock.sleep(20);
        return ++runs;
      });
      bq.handle(PLAIN, () => void plainRuns++);
      const ids = await Promise.all(Array.from({ length: 200 }, () => jobs.publish(JOB, {})));
      await bq.publish(PLAIN, {});

      // Writes fail for a minute, during which the worker is paused and resumed.
      fixture.fault = refusesWrites;
      await run(20_000);
      bq.pause();
      await clock.advance(20_000);
      bq.resume();
      await clock.advance(20_000);
      // 15 is a budget for the jobs that start before the worker notices the outage.
      assert.ok(runs <= 15, `${runs} jobs ran during the outage`);
      assert.equal(plainRuns, 1);
      assert.equal(bq.health().ok, false);

      // The store recovers. Every job runs once, and stores its own result.
      fixture.fault = undefined;
      await clock.advance(10_000);
      const results = await Promise.all(ids.map(async (id) => (await jobs.status(id))?.result));
      assert.equal(runs, 200);
      assert.equal(new Set(results).size, 200);
      assert.equal(bq.health().ok, true);
    }));
}

test("stop() stores a pending result if the store recovers before the shutdown deadline", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs, clock, run } = fixture;
    jobs.handle(JOB, () => "sent");
    const id = await jobs.publish(JOB, {});
    fixture.fault = refusesWrites;
    await run(120_000);
    const stopping = bq.stop();
    await clock.advance(15_000);
    fixture.fault = undefined;
    await Promise.all([stopping, clock.advance(6_000)]);
    assert.equal((await jobs.status(id))!.result, "sent");
    assert.equal((await bq.size()).ready, 0);
  }));

test("consume() requeues a job whose result it cannot store", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs, clock } = fixture;
    jobs.handle(JOB, () => "sent");
    await jobs.publish(JOB, {});
    fixture.fault = refusesWrites;
    const [{ handled, returned }] = await Promise.all([bq.consume(), clock.advance(60_000)]);
    assert.deepEqual({ handled, returned }, { handled: 0, returned: 1 });
  }));

test("a job is done only when the user's middleware has returned", () =>
  withJobs({ maxAttempts: 2 }, async ({ bq, jobs, run }) => {
    bq.use(async ({ attempt, data }, next) => {
      await next();
      if (attempt <= Object(data).failures) throw new Error("the commit has failed");
    });
    jobs.handle(JOB, (_, { attempt }) => attempt);
    const ids = [
      await jobs.publish(JOB, { failures: 1 }),
      await jobs.publish(JOB, { failures: 2 }),
    ];
    await run(10_000);
    const statuses = await Promise.all(ids.map((id) => jobs.status(id)));
    assert.deepEqual(statuses.map((status) => ({ state: status?.state, result: status?.result })), [
      { state: "done", result: 2 },
      { state: "failed", result: undefined },
    ]);
  }));

/** Creates an in-memory store for a shared rate limit. */
function createRateLimitStore(clock: Fixture["clock"]): RateLimitStore {
  const windows = new SlidingWindows();
  return {
    take: (name, request) => Promise.resolve(windows.take(name, request, clock.elapsed())),
  };
}

for (const isShared of [false, true]) {
  for (const key of [undefined, () => "shop"]) {
    const kind = `${isShared ? "shared" : "local"} rate limit ${key ? "with" : "without"} a key`;
    test(`cancelled jobs do not use up a ${kind}`, () =>
      withJobs({}, async ({ bq, jobs, clock }) => {
        const store = createRateLimitStore(clock);
        const startsMs: number[] = [];
        // No delivery may inherit the async context of another delivery.
        const tenant = new AsyncLocalStorage<string>();
        const inheritedTenants: unknown[] = [];
        bq.use((_, next) => {
          inheritedTenants.push(tenant.getStore());
          return tenant.run("a", next);
        });
        jobs.handle(JOB, () => void startsMs.push(clock.elapsed()));
        for (let n = 0; n < 300; n++) await jobs.cancel(await jobs.publish(JOB, {}));
        for (let n = 0; n < 20; n++) await jobs.publish(JOB, {});
        const rateLimit = { max: 5, perMs: 1_000, ...(key && { key }), ...(isShared && { store }) };
        void bq.run({ concurrency: 5, rateLimit });

        // At five per second, the last of the 20 jobs can start at 3 s. The shared limit gets a
        // margin. Counting the 300 cancelled jobs would add a minute.
        await clock.advance(isShared ? 6_000 : 3_000);
        assert.equal(startsMs.length, 20);
        const startsOverLimit = startsMs.filter((atMs, index) =>
          index >= 5 && atMs - startsMs[index - 5]! < 1_000
        );
        assert.deepEqual(startsOverLimit, []);
        assert.deepEqual(inheritedTenants.filter(Boolean), []);
      }));
  }
}

test("jobs whose records cannot be read do not use up a shared rate limit", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs, clock } = fixture;
    const store = createRateLimitStore(clock);
    let plainRuns = 0;
    jobs.handle(JOB, () => {});
    bq.handle(PLAIN, () => void plainRuns++);
    for (let n = 0; n < 50; n++) await jobs.publish(JOB, {});
    await bq.publish(PLAIN, {});
    fixture.fault = rejectAsStoreDown;
    void bq.run({ concurrency: 2, rateLimit: { max: 2, perMs: 1_000, store } });
    // If the 50 jobs counted, the plain message would wait 25 s at two starts per second.
    await clock.advance(3_000);
    assert.equal(plainRuns, 1);
  }));

test("a job's result is stored even if a skipped duplicate has already set the job to done", () =>
  withJobs({ concurrency: 2 }, async (fixture) => {
    const { bq, jobs, clock, run } = fixture;
    let commits = 0;
    bq.use(async (_, next) => {
      await next();
      const isFirstDelivery = commits === 0;
      commits++;
      if (isFirstDelivery) await clock.sleep(10_000);
    }).use(idempotent(new InMemoryStore({ clock }), { clock }));
    jobs.handle(JOB, () => "sent");
    const id = await jobs.publish(JOB, {});
    await bq.publish(JOB, {}, { messageId: id });
    fixture.fault = refusesWrites;
    await run(500);
    fixture.fault = undefined;
    await clock.advance(10_000);
    const { state, result } = (await jobs.status(id))!;
    assert.deepEqual({ state, result, commits }, { state: "done", result: "sent", commits: 2 });
  }));

test("a schedule's tick that waits for the companion frees its slot for plain messages", () =>
  withJobs({ concurrency: 1 }, async (fixture) => {
    const { bq, clock, run } = fixture;
    const handled: unknown[] = [];
    bq.handle(PLAIN, async ({ kind }) => {
      handled.push(kind);
      if (kind === "first") await clock.sleep(3_000);
    });
    await bq.schedule("sync", { everyMs: 2_000 }, PLAIN, { kind: "tick" }, { overlap: "skip" });
    await bq.publish(PLAIN, { kind: "first" });

    // The tick is due at 2 s, but "first" occupies the only slot until 3 s.
    await run(2_900);
    fixture.fault = rejectAsStoreDown;
    await bq.publish(PLAIN, { kind: "last" });
    await clock.advance(5_000);
    assert.deepEqual(handled, ["first", "last"]);
    assert.ok(fixture.seen.of("dependencyFailed").length > 0, "no dependencyFailed was emitted");
  }));

test("with a fixed prefetch, plain messages overtake jobs whose results cannot be stored", () =>
  withJobs({ concurrency: 5, prefetch: 5 }, async (fixture) => {
    const { bq, jobs, run } = fixture;
    let plainRuns = 0;
    jobs.handle(JOB, () => "sent");
    bq.handle(PLAIN, () => void plainRuns++);
    for (let n = 0; n < 20; n++) await jobs.publish(JOB, {});
    await bq.publish(PLAIN, {});
    fixture.fault = refusesWrites;
    await run(1_000);
    assert.equal(plainRuns, 1);
  }));

test("if the store refuses only some jobs' results, other jobs still finish", () =>
  withJobs({ concurrency: 2 }, async ({ bq, jobs, store, clock, run }) => {
    const swap = store.swap.bind(store);
    store.swap = (swaps) =>
      swaps.some(({ timers }) => timers[0]!.id.includes("bad-"))
        ? rejectAsStoreDown()
        : swap(swaps);
    jobs.handle(JOB, () => "sent");
    for (const messageId of ["bad-1", "bad-2"]) await bq.publish(JOB, {}, { messageId });
    await run(1_000);
    const id = await jobs.publish(JOB, {});
    await clock.advance(100);
    assert.equal((await jobs.status(id))?.result, "sent");
    store.swap = swap;
  }));

for (
  const { what, failsOnce, finalAttempt } of [
    { what: "succeeds", failsOnce: false, finalAttempt: 1 },
    { what: "fails once", failsOnce: true, finalAttempt: 2 },
  ]
) {
  test(`inside a middleware that ${what}, the mark is written only after the result is stored`, () =>
    withJobs({}, async (fixture) => {
      const { bq, jobs, clock, run } = fixture;
      const marks = new InMemoryStore({ clock });
      bq.use(async ({ attempt }, next) => {
        await next();
        if (failsOnce && attempt === 1) throw new Error("the commit has failed");
      }).use(idempotent(marks, { clock }));
      jobs.handle(JOB, (_, { attempt }) => attempt);
      const id = await jobs.publish(JOB, {});
      fixture.fault = refusesWrites;
      await run(10_000);
      assert.equal(await marks.seen(id), false);

      fixture.fault = undefined;
      await clock.advance(10_000);
      assert.equal(await marks.seen(id), true);
      assert.equal((await jobs.status(id))?.result, finalAttempt);
    }));
}

test("the result of a transaction survives a middleware that fails after its commit", () =>
  withJobs({}, async ({ bq, jobs, clock, run }) => {
    const store = sqlStore(sqliteExecutor(new DatabaseSync(":memory:")));
    await store.migrate();
    bq.use(async ({ attempt }, next) => {
      await next();
      if (attempt === 1) throw new Error("the audit has failed");
    });
    jobs.handle(JOB, withTransaction(store, (_, { attempt }) => attempt, { clock }));
    const id = await jobs.publish(JOB, {});
    await run(10_000);
    const { state, result } = (await jobs.status(id))!;
    assert.deepEqual({ state, result }, { state: "done", result: 1 });
  }));
