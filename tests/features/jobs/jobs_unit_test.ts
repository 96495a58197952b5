/**
 * Single jobs: states, progress, results, cancels, and repeated publishes.
 *
 * @module
 * @level unit
 * @portable long
 */

import { BabelQueue, defineMessage, memory, NonRetriableError } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import { Jobs } from "@bq/core/jobs";
import { drain } from "@bq/core/testing";
import assert from "node:assert/strict";
import { z } from "zod";
import { test } from "../../fixtures/harness.ts";
import { HOUR, JOB, withJobs } from "./fixture.ts";

test("a watcher sees a job wait, run, report progress and end", () =>
  withJobs({}, async ({ jobs, client, clock, run }) => {
    const Export = defineMessage(JOB, z.object({ user: z.number() }));
    jobs.handle(Export, async ({ user }, ctx) => {
      await clock.sleep(1_000);
      for (const rows of [10, 20]) ctx.progress({ rows });
      await clock.sleep(1_000);
      return { url: `/${user.toFixed()}.zip` };
    });
    const web = client().jobs;
    const id = await web.publish(Export, { user: 7 });
    const watching = Array.fromAsync(web.watch(id));
    await clock.advance(0);
    await run(2_000);
    assert.deepEqual((await watching).map(({ updatedAtMs: _, ...status }) => status), [
      { id, state: "waiting", attempt: 0 },
      { id, state: "running", attempt: 1 },
      { id, state: "running", attempt: 1, progress: { rows: 20 } },
      { id, state: "done", attempt: 1, progress: { rows: 20 }, result: { url: "/7.zip" } },
    ]);
  }));

test("result() and drain work together while the clock stands still", () =>
  withJobs({}, async ({ bq, jobs }) => {
    jobs.handle(JOB, () => 42);
    const result = jobs.result(await jobs.publish(JOB, {}));
    await drain(bq);
    assert.equal(await result, 42);
  }));

test("a quick job costs its worker one read and one write", () =>
  withJobs({}, async ({ jobs, bq, calls }) => {
    jobs.handle(JOB, (_, ctx) => ctx.progress(1));
    await jobs.publish(JOB, {});
    calls.length = 0;
    await drain(bq);
    assert.deepEqual(calls.filter((one) => one === "find" || one === "swap"), ["find", "swap"]);
  }));

test("a thousand watchers cost four calls a second", () =>
  withJobs({}, async ({ jobs, clock, calls }) => {
    const ids = await Promise.all(Array.from({ length: 1_000 }, () => jobs.publish(JOB, {})));
    const stop = new AbortController();
    const watching = ids.map((id) => Array.fromAsync(jobs.watch(id, { signal: stop.signal })));
    await clock.advance(3_000);
    calls.length = 0;
    await clock.advance(5_000);
    assert.equal(calls.length, 20);
    stop.abort();
    assert.deepEqual((await Promise.all(watching)).flat().length, 1_000);
  }));

test("result() rejects for an unknown job, at its signal, and when the client closes", () =>
  withJobs({}, async ({ jobs, bq }) => {
    await assert.rejects(jobs.result("none"), { code: "unknown_job" });
    const id = await jobs.publish(JOB, {});
    await assert.rejects(jobs.result(id, { signal: AbortSignal.abort(new Error("gone")) }), /gone/);
    await Promise.all([assert.rejects(jobs.result(id), { code: "closed" }), bq.close()]);
  }));

test("a running job renews its record", () =>
  withJobs({}, async ({ jobs, clock, run }) => {
    jobs.handle(JOB, () => clock.sleep(100_000));
    const id = await jobs.publish(JOB, {});
    await run(95_000);
    assert.ok(clock.now() - (await jobs.status(id))!.updatedAtMs <= 30_000);
  }));

test("a cancelled job never starts, also one that the outbox or another SDK has published", () =>
  withJobs({}, async ({ jobs, bq, run, seen }) => {
    let runs = 0;
    jobs.handle(JOB, () => runs++);
    const [own, foreign] = [await jobs.publish(JOB, {}), await bq.publish(JOB, {})];
    const answers = [await jobs.cancel(own), await jobs.cancel(own), await jobs.cancel(foreign)];
    await run();
    assert.deepEqual({ answers, runs, acknowledged: seen.of("handled").length }, {
      answers: [true, false, false],
      runs: 0,
      acknowledged: 2,
    });
    await assert.rejects(jobs.result(own), { code: "job_cancelled" });
  }));

test("a cancel by another process reaches a running handler within a second", () =>
  withJobs({ maxAttempts: 1 }, async ({ jobs, client, store, clock, run, seen }) => {
    let reason: unknown;
    jobs.handle(JOB, async (_, { signal }) => {
      await clock.sleep(HOUR, signal);
      throw reason = signal.reason;
    });
    const id = await jobs.publish(JOB, {});
    await run(10_100);
    await client({ companion: defineCompanion(store) }).jobs.cancel(id);
    await clock.advance(1_000);
    assert.deepEqual({
      code: Object(reason).code,
      state: (await jobs.status(id))?.state,
      aboveInfo: seen.events.filter(({ level }) => level !== "info"),
      acknowledged: seen.of("handled").length,
    }, { code: "job_cancelled", state: "cancelled", aboveInfo: [], acknowledged: 1 });
  }));

test("a job that is done runs again when its message does, and keeps its first result", () =>
  withJobs({}, async ({ jobs, bq }) => {
    let runs = 0;
    jobs.handle(JOB, () => ++runs);
    const id = await jobs.publish(JOB, {});
    await bq.publish(JOB, {}, { messageId: id });
    await drain(bq);
    assert.deepEqual({ runs, result: await jobs.result(id), cancelled: await jobs.cancel(id) }, {
      runs: 2,
      result: 1,
      cancelled: false,
    });
  }));

for (const key of [undefined, "user-7"]) {
  test(`a repeated publish with the key ${key} doubles nothing, and starts a failed job anew`, () =>
    withJobs({}, async ({ jobs, clock, run }) => {
      let runs = 0;
      jobs.handle(JOB, () => ++runs > 1 ? runs : Promise.reject(new NonRetriableError("no")));
      const publish = () => jobs.publish(JOB, {}, { messageId: "export-7", ...(key && { key }) });
      await Promise.all([publish(), publish()]);
      await run(60_000);
      await assert.rejects(jobs.result("export-7"), { code: "job_failed" });
      for (let n = 0; n < 2; n++) await Promise.all([publish(), clock.advance(60_000)]);
      assert.deepEqual({ runs, result: await jobs.result("export-7") }, { runs: 2, result: 2 });
    }));
}

test("jobs with one key go straight to the broker, so that they keep their order", () =>
  withJobs({}, async ({ jobs, bq }) => {
    await jobs.publish(JOB, {}, { key: "7", messageId: "first" });
    await jobs.publish(JOB, {}, { key: "7" });
    const { ready, delayed } = await bq.size();
    assert.deepEqual({ ready, delayed }, { ready: 2, delayed: 0 });
  }));

test("the id of a cancelled job can be used again once its message is gone", () =>
  withJobs({}, async ({ jobs, bq, clock, run }) => {
    const ran: unknown[] = [];
    bq.use(idempotent(new InMemoryStore({ clock }), { clock }));
    jobs.handle(JOB, ({ n }) => void ran.push(n));
    const id = await jobs.publish(JOB, { n: 1 });
    await jobs.cancel(id);
    await assert.rejects(jobs.publish(JOB, { n: 2 }, { messageId: id }), { code: "job_cancelled" });
    await run();
    await jobs.publish(JOB, { n: 3 }, { messageId: id, delayMs: HOUR });
    await jobs.cancel(id);
    await jobs.publish(JOB, { n: 4 }, { messageId: id });
    await clock.advance(1_000);
    assert.deepEqual({ ran, delayed: (await bq.size()).delayed }, { ran: [4], delayed: 0 });
  }));

test("an idle worker removes a record after keepMs, and keeps an unfinished one", () =>
  withJobs({}, async ({ bq, clock, run, records }) => {
    const jobs = new Jobs(bq, { keepMs: 10_000 });
    jobs.handle(JOB, () => {});
    const [done] = [await jobs.publish(JOB, {}), await jobs.publish(JOB, {}, { queue: "other" })];
    await run(9_000);
    assert.equal((await jobs.status(done))?.state, "done");
    await clock.advance(1_000);
    assert.equal(await jobs.status(done), undefined);
    await clock.advance(60_000);
    assert.equal(await records(), 1);
  }));

test("bad input is refused before anything is stored", () =>
  withJobs({}, async ({ jobs, store }) => {
    const Typed = defineMessage(JOB, z.object({ user: z.number() }));
    const part = { message: Typed, data: { user: 1 } };
    const refused: [object, RegExp][] = [
      [{ cancelable: true }, /'cancelable'.*jobs\.cancel/],
      [{ deadlineMs: 5 }, /'deadlineMs'.*unless 'after' is set/],
      [{ after: part }, /an array of parts/],
      [{ after: Array(20_001).fill(part) }, /at most 20000/],
      [{ after: [{ ...part, messageId: "a" }] }, /after\[0\]\.messageId/],
      [{ after: [part, { ...part, data: {} }] }, /user.*\(after\[1\]\)/],
    ];
    for (const [options, why] of refused) await assert.rejects(jobs.publish(JOB, {}, options), why);
    await assert.rejects(jobs.publish(Typed, {} as never), { code: "invalid_payload" });
    await assert.rejects(jobs.status(7 as never), /'id'/);
    assert.deepEqual(await store.queues(), []);
  }));

test("jobs need a companion whose store can swap and find", async () => {
  const old = Object.assign(new MemoryCompanionStore(), { find: undefined });
  const clients = [{}, { companion: defineCompanion(old as never) }]
    .map((options) => new BabelQueue(memory(), options));
  assert.throws(() => new Jobs(clients[0]!), /without the option 'companion'/);
  assert.throws(() => new Jobs(clients[1]!), /has no find\(\)/);
  await Promise.all(clients.map((bq) => bq.close()));
});
