/**
 * Jobs that meet a rate limit, a middleware, or a store that refuses their writes.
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
import { SlidingWindows } from "../../../runtime/flow/sliding_window.ts";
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
  test(`${name}: while results cannot be stored, few jobs start, none twice, and plain messages go on`, () =>
    withJobs({ concurrency: 5 }, async (fixture) => {
      const { bq, jobs, clock, run } = fixture;
      let [runs, plain] = [0, 0];
      addPlugins(fixture);
      jobs.handle(JOB, async () => (await clock.sleep(20), ++runs));
      bq.handle(PLAIN, () => void plain++);
      const ids = await Promise.all(Array.from({ length: 200 }, () => jobs.publish(JOB, {})));
      await bq.publish(PLAIN, {});
      fixture.fault = refusesWrites;
      await run(20_000);
      bq.pause();
      await clock.advance(20_000);
      bq.resume();
      await clock.advance(20_000);
      assert.deepEqual(
        { areFew: runs <= 15, plain, ok: bq.health().ok },
        { areFew: true, plain: 1, ok: false },
      );
      fixture.fault = undefined;
      await clock.advance(10_000);
      const results = await Promise.all(ids.map(async (id) => (await jobs.status(id))?.result));
      assert.deepEqual(
        { runs, results: new Set(results).size, ok: bq.health().ok },
        { runs: 200, results: 200, ok: true },
      );
    }));
}

test("a stop waits for a result that can be stored before its deadline", () =>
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
    const [{ result }, { ready }] = [(await jobs.status(id))!, await bq.size()];
    assert.deepEqual({ result, ready }, { result: "sent", ready: 0 });
  }));

test("a consume gives up a result that it cannot store", () =>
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
    assert.deepEqual(statuses.map((one) => ({ state: one?.state, result: one?.result })), [
      { state: "done", result: 2 },
      { state: "failed", result: undefined },
    ]);
  }));

for (const isShared of [false, true]) {
  for (const key of [undefined, () => "shop"]) {
    const kind = `${isShared ? "shared" : "local"} limit ${key ? "with" : "without"} a key`;
    test(`cancelled jobs do not use up a ${kind}`, () =>
      withJobs({}, async ({ bq, jobs, clock }) => {
        const windows = new SlidingWindows();
        const store: RateLimitStore = {
          take: (name, request) => Promise.resolve(windows.take(name, request, clock.elapsed())),
        };
        const tenant = new AsyncLocalStorage<string>();
        const [startsMs, inherited]: [number[], unknown[]] = [[], []];
        bq.use((_, next) => (inherited.push(tenant.getStore()), tenant.run("a", next)));
        jobs.handle(JOB, () => void startsMs.push(clock.elapsed()));
        for (let n = 0; n < 300; n++) await jobs.cancel(await jobs.publish(JOB, {}));
        for (let n = 0; n < 20; n++) await jobs.publish(JOB, {});
        const rateLimit = { max: 5, perMs: 1_000, ...(key && { key }), ...(isShared && { store }) };
        void bq.run({ concurrency: 5, rateLimit });
        await clock.advance(isShared ? 6_000 : 3_000);
        assert.deepEqual({
          started: startsMs.length,
          tooEarly: startsMs.filter((atMs, at) => at >= 5 && atMs - startsMs[at - 5]! < 1_000),
          inherited: inherited.filter(Boolean),
        }, { started: 20, tooEarly: [], inherited: [] });
      }));
  }
}

test("jobs that cannot be read do not use up a shared limit", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs, clock } = fixture;
    const windows = new SlidingWindows();
    const store: RateLimitStore = {
      take: (name, request) => Promise.resolve(windows.take(name, request, clock.elapsed())),
    };
    let plain = 0;
    jobs.handle(JOB, () => {});
    bq.handle(PLAIN, () => void plain++);
    for (let n = 0; n < 50; n++) await jobs.publish(JOB, {});
    await bq.publish(PLAIN, {});
    fixture.fault = rejectAsStoreDown;
    void bq.run({ concurrency: 2, rateLimit: { max: 2, perMs: 1_000, store } });
    await clock.advance(3_000);
    assert.equal(plain, 1);
  }));

test("a job gets its result although a duplicate has stored it as done", () =>
  withJobs({ concurrency: 2 }, async (fixture) => {
    const { bq, jobs, clock, run } = fixture;
    let commits = 0;
    bq.use(async (_, next) => {
      await next();
      if (commits++ === 0) await clock.sleep(10_000);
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

test("a tick that waits for the companion leaves its slot to plain messages", () =>
  withJobs({ concurrency: 1 }, async (fixture) => {
    const { bq, clock, run } = fixture;
    const handled: unknown[] = [];
    bq.handle(PLAIN, async ({ kind }) => {
      handled.push(kind);
      if (kind === "first") await clock.sleep(3_000);
    });
    await bq.schedule("sync", { everyMs: 2_000 }, PLAIN, { kind: "tick" }, { overlap: "skip" });
    await bq.publish(PLAIN, { kind: "first" });
    await run(2_900);
    fixture.fault = rejectAsStoreDown;
    await bq.publish(PLAIN, { kind: "last" });
    await clock.advance(5_000);
    assert.deepEqual(
      { handled, hasWaited: fixture.seen.of("dependencyFailed").length > 0 },
      { handled: ["first", "last"], hasWaited: true },
    );
  }));

test("with a fixed prefetch, plain messages pass the results that cannot be stored", () =>
  withJobs({ concurrency: 5, prefetch: 5 }, async (fixture) => {
    const { bq, jobs, run } = fixture;
    let plain = 0;
    jobs.handle(JOB, () => "sent");
    bq.handle(PLAIN, () => void plain++);
    for (let n = 0; n < 20; n++) await jobs.publish(JOB, {});
    await bq.publish(PLAIN, {});
    fixture.fault = refusesWrites;
    await run(1_000);
    assert.equal(plain, 1);
  }));

test("results that fail for a cause of their own hold up no other job", () =>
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

for (const commits of [true, false]) {
  test(`inside a middleware, a mark waits for a result that is not stored, commit ${commits}`, () =>
    withJobs({}, async (fixture) => {
      const { bq, jobs, clock, run } = fixture;
      const marks = new InMemoryStore({ clock });
      bq.use(async ({ attempt }, next) => {
        await next();
        if (!commits && attempt === 1) throw new Error("the commit has failed");
      }).use(idempotent(marks, { clock }));
      jobs.handle(JOB, (_, { attempt }) => attempt);
      const id = await jobs.publish(JOB, {});
      fixture.fault = refusesWrites;
      await run(10_000);
      const wasMarked = await marks.seen(id);
      fixture.fault = undefined;
      await clock.advance(10_000);
      assert.deepEqual(
        { wasMarked, isMarked: await marks.seen(id), result: (await jobs.status(id))?.result },
        { wasMarked: false, isMarked: true, result: commits ? 1 : 2 },
      );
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
