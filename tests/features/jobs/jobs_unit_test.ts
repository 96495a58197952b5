/**
 * Tests the `Jobs` API on single jobs (`features/jobs/jobs.ts`): states, progress, results,
 * cancellation and repeated publishes.
 *
 * A job's _record_ holds its status in the companion's store. The fixture's `calls` lists the store
 * calls: `find` reads records, and `swap` writes them. `run(ms)` starts the worker and advances the
 * fake clock.
 *
 * @module
 * @level unit
 * @portable long
 */

import { BabelQueue, defineMessage, memory, NonRetriableError } from "@bq/core";
import { defineCompanion } from "@bq/core/companion";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import { Jobs } from "@bq/core/jobs";
import { drain } from "@bq/core/testing";
import assert from "node:assert/strict";
import { z } from "zod";
import { test } from "../../fixtures/harness.ts";
import { HOUR, JOB, withJobs } from "./fixture.ts";

test("watch() on another client yields each state, the latest progress and the result", () =>
  withJobs({}, async ({ jobs, client, clock, run }) => {
    const Export = defineMessage(JOB, z.object({ user: z.number() }));
    jobs.handle(Export, async ({ user }, ctx) => {
      await clock.sleep(1_000);
      for (const rows of [10, 20]) ctx.progress({ rows });
      await clock.sleep(1_000);
      return { url: `/${user.toFixed()}.zip` };
    });
    const webJobs = client().jobs;
    const id = await webJobs.publish(Export, { user: 7 });
    const watching = Array.fromAsync(webJobs.watch(id));
    await clock.advance(0);
    await run(2_000);
    assert.deepEqual((await watching).map(({ updatedAtMs: _, ...status }) => status), [
      { id, state: "waiting", attempt: 0 },
      { id, state: "running", attempt: 1 },
      { id, state: "running", attempt: 1, progress: { rows: 20 } },
      { id, state: "done", attempt: 1, progress: { rows: 20 }, result: { url: "/7.zip" } },
    ]);
  }));

test("result() resolves after drain() without the clock advancing", () =>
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
    const readsAndWrites = calls.filter((method) => method === "find" || method === "swap");
    assert.deepEqual(readsAndWrites, ["find", "swap"]);
  }));

test("watching 1,000 waiting jobs costs four store calls per second", () =>
  withJobs({}, async ({ jobs, clock, calls }) => {
    const ids = await Promise.all(Array.from({ length: 1_000 }, () => jobs.publish(JOB, {})));
    const stop = new AbortController();
    const watching = ids.map((id) => Array.fromAsync(jobs.watch(id, { signal: stop.signal })));

    // Watchers read more often at first, so wait until they have slowed down.
    await clock.advance(3_000);
    calls.length = 0;
    await clock.advance(5_000);
    assert.equal(calls.length, 5 * 4);

    // Each watcher has yielded only its job's first status.
    stop.abort();
    assert.deepEqual((await Promise.all(watching)).flat().length, 1_000);
  }));

test("result() rejects with unknown_job for an id that has no record", () =>
  withJobs({}, async ({ jobs }) => {
    await assert.rejects(jobs.result("none"), { code: "unknown_job" });
  }));

test("result() rejects with the reason of an aborted signal", () =>
  withJobs({}, async ({ jobs }) => {
    const id = await jobs.publish(JOB, {});
    await assert.rejects(jobs.result(id, { signal: AbortSignal.abort(new Error("gone")) }), /gone/);
  }));

test("a pending result() rejects when the client closes", () =>
  withJobs({}, async ({ jobs, bq }) => {
    const id = await jobs.publish(JOB, {});
    await Promise.all([assert.rejects(jobs.result(id), { code: "closed" }), bq.close()]);
  }));

test("the status of a running job is refreshed after 30 s", () =>
  withJobs({}, async ({ jobs, clock, run }) => {
    jobs.handle(JOB, () => clock.sleep(40_000));
    const id = await jobs.publish(JOB, {});
    // The first heartbeat is at 200 ms.
    await run(1_000);
    const first = (await jobs.status(id))!;
    await clock.advance(30_000);
    const second = (await jobs.status(id))!;
    assert.equal(second.updatedAtMs - first.updatedAtMs, 30_000);
  }));

test("the status of a running job is at most 30 s old", () =>
  withJobs({}, async ({ jobs, clock, run }) => {
    jobs.handle(JOB, () => clock.sleep(100_000));
    const id = await jobs.publish(JOB, {});
    await run(95_000);
    const ageMs = clock.now() - (await jobs.status(id))!.updatedAtMs;
    assert.ok(ageMs <= 30_000, `the status is ${ageMs} ms old`);
  }));

test("a cancelled job is acknowledged without running, even if it has no record yet", () =>
  withJobs({}, async ({ jobs, bq, run, seen }) => {
    let runs = 0;
    jobs.handle(JOB, () => runs++);
    const id = await jobs.publish(JOB, {});
    // Like the outbox or another SDK, `bq.publish` stores no record.
    const idWithoutRecord = await bq.publish(JOB, {});

    // `cancel` returns true only if it finds an unfinished job.
    assert.equal(await jobs.cancel(id), true);
    assert.equal(await jobs.cancel(id), false);
    assert.equal(await jobs.cancel(idWithoutRecord), false);
    await run();

    assert.equal(runs, 0);
    assert.equal(seen.of("handled").length, 2);
    await assert.rejects(jobs.result(id), { code: "job_cancelled" });
  }));

test("a cancel by another process reaches a running handler within a second", () =>
  withJobs({ maxAttempts: 1 }, async ({ jobs, client, store, clock, run, seen }) => {
    let reason: unknown;
    jobs.handle(JOB, async (_, { signal }) => {
      await clock.sleep(HOUR, signal);
      reason = signal.reason;
      throw reason;
    });
    const id = await jobs.publish(JOB, {});
    await run(10_100);

    // A separate companion on the same store does not notify the worker of its writes.
    await client({ companion: defineCompanion(store) }).jobs.cancel(id);
    await clock.advance(1_000);

    assert.equal(Object(reason).code, "job_cancelled");
    assert.equal((await jobs.status(id))?.state, "cancelled");
    assert.deepEqual(seen.events.filter(({ level }) => level !== "info"), []);
    assert.equal(seen.of("handled").length, 1);
  }));

test("a duplicate message runs a done job again, but the job keeps its first result", () =>
  withJobs({}, async ({ jobs, bq }) => {
    let runs = 0;
    jobs.handle(JOB, () => ++runs);
    const id = await jobs.publish(JOB, {});
    await bq.publish(JOB, {}, { messageId: id });
    await drain(bq);
    assert.equal(runs, 2);
    assert.equal(await jobs.result(id), 1);
    assert.equal(await jobs.cancel(id), false);
  }));

for (const key of [undefined, "user-7"]) {
  test(`publishing an id again ${key ? "with" : "without"} a key reruns a failed job, but not a waiting or done job`, () =>
    withJobs({}, async ({ jobs, clock, run }) => {
      let runs = 0;
      jobs.handle(JOB, () => {
        runs++;
        return runs > 1 ? runs : Promise.reject(new NonRetriableError("no"));
      });
      const publish = () => jobs.publish(JOB, {}, { messageId: "export-7", ...(key && { key }) });

      // Two concurrent publishes cause one run, which fails.
      await Promise.all([publish(), publish()]);
      await run(60_000);
      await assert.rejects(jobs.result("export-7"), { code: "job_failed" });

      // The next publish restarts the failed job. The last publish finds it done.
      for (let n = 0; n < 2; n++) await Promise.all([publish(), clock.advance(60_000)]);
      assert.deepEqual({ runs, result: await jobs.result("export-7") }, { runs: 2, result: 2 });
    }));
}

test("jobs with one key go straight to the broker, so that they keep their order", () =>
  withJobs({}, async ({ jobs, bq }) => {
    await jobs.publish(JOB, {}, { key: "7", messageId: "first" });
    const secondId = await jobs.publish(JOB, {}, { key: "7" });
    const { ready, delayed } = await bq.size();
    assert.deepEqual({ ready, delayed }, { ready: 2, delayed: 0 });

    const ranIds: unknown[] = [];
    jobs.handle(JOB, (_, { messageId }) => void ranIds.push(messageId));
    await drain(bq);
    assert.deepEqual(ranIds, ["first", secondId]);
  }));

test("the id of a cancelled job can be used again once its message is gone", () =>
  withJobs({}, async ({ jobs, bq, clock, run }) => {
    const ran: unknown[] = [];
    bq.use(idempotent(new InMemoryStore({ clock }), { clock }));
    jobs.handle(JOB, ({ n }) => void ran.push(n));

    // A message on the broker blocks the id until a worker drops the message.
    const id = await jobs.publish(JOB, { n: 1 });
    await jobs.cancel(id);
    await assert.rejects(jobs.publish(JOB, { n: 2 }, { messageId: id }), { code: "job_cancelled" });
    await run();

    // A delayed message is still in the store, so the cancel itself removes it.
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
    const doneId = await jobs.publish(JOB, {});
    // No worker reads this queue, so the second job stays unfinished.
    await jobs.publish(JOB, {}, { queue: "other" });
    await run(9_000);
    assert.equal((await jobs.status(doneId))?.state, "done");
    await clock.advance(1_000);
    assert.equal(await jobs.status(doneId), undefined);

    // The worker deletes expired records at most once a minute.
    await clock.advance(60_000);
    assert.equal(await records(), 1);
  }));

const UserExport = defineMessage(JOB, z.object({ user: z.number() }));
const VALID_PART = { message: UserExport, data: { user: 1 } };
const INVALID_OPTIONS: { what: string; options: object; error: RegExp }[] = [
  { what: "'cancelable'", options: { cancelable: true }, error: /'cancelable'.*jobs\.cancel/ },
  {
    what: "'deadlineMs' without 'after'",
    options: { deadlineMs: 5 },
    error: /'deadlineMs'.*unless 'after' is set/,
  },
  {
    what: "an 'after' that is not an array",
    options: { after: VALID_PART },
    error: /an array of parts/,
  },
  {
    what: "more than 20,000 parts",
    options: { after: Array(20_001).fill(VALID_PART) },
    error: /at most 20000/,
  },
  {
    what: "a part with a messageId",
    options: { after: [{ ...VALID_PART, messageId: "a" }] },
    error: /after\[0\]\.messageId/,
  },
  {
    what: "a part whose data fails its schema",
    options: { after: [VALID_PART, { ...VALID_PART, data: {} }] },
    error: /user.*\(after\[1\]\)/,
  },
];

for (const { what, options, error } of INVALID_OPTIONS) {
  test(`publish() rejects ${what}, and stores nothing`, () =>
    withJobs({}, async ({ jobs, store }) => {
      await assert.rejects(jobs.publish(JOB, {}, options), error);
      assert.deepEqual(await store.queues(), []);
    }));
}

test("publish() rejects data that fails its schema, and stores nothing", () =>
  withJobs({}, async ({ jobs, store }) => {
    await assert.rejects(jobs.publish(UserExport, {} as never), { code: "invalid_payload" });
    assert.deepEqual(await store.queues(), []);
  }));

test("status() rejects an id that is not a string, and stores nothing", () =>
  withJobs({}, async ({ jobs, store }) => {
    await assert.rejects(jobs.status(7 as never), /'id'/);
    assert.deepEqual(await store.queues(), []);
  }));

test("new Jobs() throws if the client has no companion", async () => {
  const bq = new BabelQueue(memory(), {});
  assert.throws(() => new Jobs(bq), /without the option 'companion'/);
  await bq.close();
});
