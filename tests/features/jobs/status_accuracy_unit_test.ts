/**
 * Tests that a job's status matches what really happened (`features/jobs/`), after a reused id, a
 * result that is not JSON, a late cancel, a redrive, an outage or a shutdown.
 *
 * A _parent_ is a job that waits for other jobs, its _parts_. A _spare timer_ is a backup of a
 * job's message, which stays in the companion until the broker confirms the message. The fixture's
 * `run(ms)` starts the worker and advances the fake clock.
 *
 * @module
 * @level unit
 * @portable long
 */

import { BabelQueue, memory, NonRetriableError } from "@bq/core";
import { memoryCompanion } from "@bq/core/companion";
import { type JobContext, Jobs } from "@bq/core/jobs";
import { redrive } from "@bq/core/redrive";
import { fakeClock } from "@bq/core/testing";
import assert from "node:assert/strict";
import { test } from "../../fixtures/harness.ts";
import { HOUR, JOB, rejectAsStoreDown, withJobs } from "./fixture.ts";

const PART = "urn:babel:photos:resize";

const createParts = (count: number) =>
  Array.from({ length: count }, (_, n) => ({ message: PART, data: { n } }));

test("publish() with another URN rejects the id of a waiting or done job, but not a failed job", () =>
  withJobs({}, async ({ jobs, run }) => {
    jobs.handle(JOB, ({ fails }) => fails ? Promise.reject(new NonRetriableError("no")) : "zip");
    await jobs.publish(JOB, {}, { messageId: "album-7" });
    await jobs.publish(JOB, { fails: true }, { messageId: "album-8" });
    const refusal = {
      code: "invalid_option",
      message: /'album-7' as '.*resize'.*'.*export' job already has/,
    };
    await assert.rejects(jobs.publish(PART, {}, { messageId: "album-7", queue: "other" }), refusal);
    await run();
    await assert.rejects(jobs.publish(PART, {}, { messageId: "album-7", after: [] }), refusal);
    await jobs.publish(PART, {}, { messageId: "album-8", queue: "other" });
    assert.equal((await jobs.status("album-8"))?.state, "waiting");
  }));

test("a job that has run despite a cancel shows its attempt and its result", () =>
  withJobs({}, async ({ jobs, clock, run }) => {
    jobs.handle(JOB, () => clock.sleep(100).then(() => "paid"));
    const ids = [await jobs.publish(JOB, {}), await jobs.publish(JOB, {})];

    // The cancels arrive while the first job is running and the second is still waiting.
    await run(10);
    await Promise.all(ids.map((id) => jobs.cancel(id)));
    await clock.advance(1_000);
    const statuses = await Promise.all(ids.map(async (id) => (await jobs.status(id))!));
    assert.deepEqual(statuses.map(({ state, attempt, result }) => ({ state, attempt, result })), [
      { state: "cancelled", attempt: 1, result: "paid" },
      { state: "cancelled", attempt: 0, result: undefined },
    ]);
  }));

test("a cancel drops the pending message and its duplicates, but a later message runs", () =>
  withJobs({}, async ({ bq, jobs, clock, run }) => {
    const ran: unknown[] = [];
    jobs.handle(JOB, ({ n }) => {
      ran.push(n);
      return n;
    });

    // Message 1 has no record when it is cancelled. It and its duplicate are dropped, and 2 runs.
    await bq.publish(JOB, { n: 1 }, { messageId: "export-7" });
    await clock.advance(1_000);
    await jobs.cancel("export-7");
    const { body } = (await Array.fromAsync(bq.peek("default")))[0]!;
    await run(1_000);
    await bq.publishRaw("default", body);
    await clock.advance(1_000);
    await bq.publish(JOB, { n: 2 }, { messageId: "export-7" });

    // This cancel removes the delayed message 3 itself, so 4 runs.
    await jobs.cancel(await jobs.publish(JOB, { n: 3 }, { messageId: "later", delayMs: HOUR }));
    await clock.advance(1_000);
    await bq.publish(JOB, { n: 4 }, { messageId: "later" });
    await clock.advance(0);
    assert.deepEqual({ ran, result: await jobs.result("export-7") }, { ran: [2, 4], result: 2 });
  }));

test("a parent counts a failed part, and waits for it again once it is redriven", () =>
  withJobs({ concurrency: 5 }, async ({ bq, jobs, clock, run }) => {
    let isFixed = false;
    jobs.handle(PART, async ({ n }) => {
      if (n === 0 && !isFixed) throw new NonRetriableError("disk full");
      await clock.sleep(10_000);
    });
    jobs.handle(JOB, async (_, ctx) => (await ctx.parts()).map(({ state }) => state));
    const id = await jobs.publish(JOB, {}, { after: createParts(2) });
    await run(5_000);
    assert.deepEqual((await jobs.status(id))?.parts, { total: 2, ended: 1, failed: 1 });
    assert.deepEqual((await jobs.parts(id)).map(({ error }) => error?.message), [
      "disk full",
      undefined,
    ]);

    // The failed part is redriven while the other part is still running.
    isFixed = true;
    await Promise.all([redrive(bq, "default.dlq"), clock.advance(20_000)]);
    const { result, parts } = (await jobs.status(id))!;
    assert.deepEqual({ result, parts }, {
      result: ["done", "done"],
      parts: { total: 2, ended: 2, failed: 0 },
    });
  }));

test("parts() rejects with unknown_job for an id that has no record", () =>
  withJobs({}, async ({ jobs }) => {
    await assert.rejects(jobs.parts("none"), { code: "unknown_job" });
  }));

test("a redriven parent waits for its redriven parts, even long after its deadline", () =>
  withJobs({ concurrency: 5 }, async ({ bq, jobs, clock, run }) => {
    let isFixed = false;
    jobs.handle(PART, async () => {
      if (!isFixed) throw new NonRetriableError("disk full");
      await clock.sleep(100_000);
    });
    jobs.handle(JOB, async (_, ctx) => {
      if ((await ctx.parts()).every(({ state }) => state === "done")) return ctx.attempt;
      throw new NonRetriableError("a part has failed");
    });
    const id = await jobs.publish(JOB, {}, { after: createParts(2), deadlineMs: 200_000 });
    await run(300_000);
    assert.equal((await jobs.status(id))?.state, "failed");

    // The redriven parts take 100 s. Waiting for them must not use up the parent's first attempt.
    isFixed = true;
    await Promise.all([redrive(bq, "default.dlq"), clock.advance(50_000)]);
    assert.equal((await jobs.status(id))?.state, "waiting");
    await clock.advance(60_000);
    assert.equal(await jobs.result(id), 1);
  }));

test("a new job with an id goes straight to the broker, and leaves no spare timer", () =>
  withJobs({}, async ({ bq, jobs }) => {
    await jobs.publish(JOB, {}, { messageId: "now" });
    await jobs.publish(JOB, {}, { messageId: "now" });
    await jobs.publish(JOB, {}, { messageId: "later", delayMs: HOUR });
    const { ready, timers } = await bq.size();
    // The only timer is the delayed job.
    assert.deepEqual({ ready, timers }, { ready: 1, timers: 1 });
  }));

for (const outage of ["refuses", "hangs"]) {
  test(`while the broker ${outage}, a job with an id is published, and runs once`, async () => {
    const clock = fakeClock();
    const inner = memory();
    const recovery = Promise.withResolvers<void>();
    let isDown = true;
    const ranIds: unknown[] = [];
    const publish: typeof inner.publish = async (queue, messages, options) => {
      if (isDown && outage === "refuses") {
        return messages.map(() => ({ status: "failed", error: new Error("down") }));
      }
      if (isDown) await recovery.promise;
      return await inner.publish(queue, messages, options);
    };
    const options = { clock, companion: memoryCompanion(), deadLetter: true, onEvent() {} };
    const bq = new BabelQueue({ ...inner, publish }, options);
    const jobs = new Jobs(bq).handle(JOB, (_, { messageId }) => ranIds.push(messageId));

    // A publish waits at most 1 s for the broker.
    await Promise.all([jobs.publish(JOB, {}, { messageId: "a" }), clock.advance(1_000)]);
    await jobs.publish(JOB, {}, { messageId: "b" });

    // The broker recovers, and each of the two jobs runs.
    isDown = false;
    recovery.resolve();
    void bq.run();
    await clock.advance(1_000);
    assert.deepEqual([...ranIds].sort(), ["a", "b"]);

    // A leftover spare timer would run its job again after 45 s.
    await clock.advance(120_000);
    await Promise.all([bq.close(), clock.advance(60_000)]);
    assert.deepEqual([...ranIds].sort(), ["a", "b"]);
  });
}

test("a job runs once, even if removing its spare timer fails for 10 s", () =>
  withJobs({}, async (fixture) => {
    const { jobs, clock, run } = fixture;
    let runs = 0;
    jobs.handle(JOB, () => ++runs);
    fixture.fault = (method) => method === "remove" ? rejectAsStoreDown() : undefined;
    await Promise.all([jobs.publish(JOB, {}, { messageId: "a" }), run(10_000)]);
    fixture.fault = undefined;
    await clock.advance(120_000);
    assert.equal(runs, 1);
  }));

test("lastProgress survives a shutdown, a timeout, failed attempts and a redrive", () =>
  withJobs({ maxAttempts: 3, shutdownTimeoutMs: 1_000 }, async (fixture) => {
    const { bq, jobs, clock, store, run } = fixture;
    const swap = store.swap.bind(store);
    store.swap = (swaps) => clock.sleep(50).then(() => swap(swaps));
    const resumedFrom: unknown[] = [];

    // Run 1 is interrupted by the shutdown, and run 2 times out just after its progress. Run 3
    // fails without progress, and run 4 fails the last attempt. Run 5 follows the redrive.
    const handler = async (_: unknown, ctx: JobContext): Promise<void> => {
      resumedFrom.push(ctx.lastProgress);
      const runNumber = resumedFrom.length;
      if (runNumber === 5) return;
      if (runNumber === 3) throw new Error("before any progress");
      await clock.sleep(890);
      ctx.progress(runNumber);
      await (runNumber === 4
        ? Promise.reject(new Error("at the end"))
        : clock.sleep(HOUR, ctx.signal));
    };
    jobs.handle(JOB, handler);
    const [id] = await Promise.all([jobs.publish(JOB, {}), clock.advance(100)]);
    await run();
    const nextWorker = fixture.client();
    nextWorker.jobs.handle(JOB, handler, { timeoutMs: 900 });
    void nextWorker.bq.run();
    await Promise.all([bq.close(), clock.advance(10_000)]);
    await Promise.all([redrive(nextWorker.bq, "default.dlq"), clock.advance(10_000)]);
    const { state, progress } = (await nextWorker.jobs.status(id))!;
    assert.deepEqual(resumedFrom, [undefined, 1, 2, 2, 4]);
    assert.deepEqual({ state, progress }, { state: "done", progress: undefined });
  }));

test("a restart clears lastProgress, and restart: false leaves a failed or cancelled job alone", () =>
  withJobs({ maxAttempts: 1 }, async ({ jobs, clock, run }) => {
    const resumedFrom: unknown[] = [];
    jobs.handle(JOB, (_, ctx) => {
      resumedFrom.push(ctx.lastProgress);
      ctx.progress("half");
      throw new Error("no");
    });
    await jobs.cancel("cancelled");
    await run();
    for (const restart of [true, false, true]) {
      await jobs.publish(JOB, {}, { messageId: "failed", restart });
      await jobs.publish(JOB, {}, {
        messageId: "cancelled",
        restart: false,
        after: createParts(1),
      });
      await clock.advance(1_000);
    }
    // Only the two publishes with `restart: true` have run.
    assert.deepEqual(resumedFrom, [undefined, undefined]);
    assert.equal((await jobs.status("cancelled"))?.state, "cancelled");
  }));

test("publish() rejects restart: false without a messageId", () =>
  withJobs({}, async ({ jobs }) => {
    await assert.rejects(jobs.publish(JOB, {}, { restart: false }), /unless 'messageId' is set/);
  }));

test("awaiting ctx.progress() in a busy loop yields to the event loop", async () => {
  const bq = new BabelQueue(memory(), { companion: true, deadLetter: true });
  const jobs = new Jobs(bq).handle(JOB, async (_, ctx) => {
    let hasFired = false;
    setTimeout(() => hasFired = true, 0);
    for (let step = 0; !hasFired; step++) await ctx.progress(step);
    return "turned";
  });
  const id = await jobs.publish(JOB, {});
  await bq.consume({ waitMs: 0 });
  assert.equal(await jobs.result(id), "turned");
  await bq.close();
});

test('with ifUnknown: "wait", result() waits for a job that has no record yet', () =>
  withJobs({}, async ({ bq, jobs, clock, run }) => {
    jobs.handle(JOB, () => "exported");
    const waiting = jobs.result("export-7", { ifUnknown: "wait" });
    await assert.rejects(jobs.result("export-7"), { code: "unknown_job" });
    await run(10_000);
    await bq.publish(JOB, {}, { messageId: "export-7" });
    await clock.advance(0);
    assert.equal(await waiting, "exported");
  }));

test("result() rejects an unknown value for ifUnknown", () =>
  withJobs({}, async ({ jobs }) => {
    await assert.rejects(jobs.result("x", { ifUnknown: "ignore" as never }), /'ifUnknown'/);
  }));

test("watchers share frequent reads of new jobs, and read old jobs only at the regular polls", () =>
  withJobs({}, async ({ jobs, clock, calls }) => {
    const stop = new AbortController();
    const ids = await Promise.all(Array.from({ length: 100 }, () => jobs.publish(JOB, {})));
    const readsWithin = async (ms: number): Promise<number> => {
      calls.length = 0;
      await clock.advance(ms);
      return calls.filter((name) => name === "find").length;
    };
    const watch = (id: string) => Array.fromAsync(jobs.watch(id, { signal: stop.signal }));
    const watching = ids.map(watch);
    const earlyReads = await readsWithin(20);
    await clock.advance(10_000);
    watching.push(watch(ids[0]!));
    const lateReads = await readsWithin(1_000);
    stop.abort();
    await Promise.all(watching);

    // New jobs are read every 4 ms, and old jobs at most every 250 ms. The bounds leave room for
    // a watcher's first read, and a margin.
    assert.ok(earlyReads >= 5 && earlyReads <= 7, `${earlyReads} reads of new jobs in 20 ms`);
    assert.ok(lateReads <= 6, `${lateReads} reads of old jobs in 1 s`);
  }));

test("a run that succeeds makes its job done, although a duplicate has failed meanwhile", () =>
  withJobs({ concurrency: 2 }, async ({ bq, jobs, clock, run }) => {
    jobs.handle(JOB, async ({ fails }) => {
      if (fails) throw new NonRetriableError("no");
      return await clock.sleep(1_000).then(() => "made");
    });
    const id = await jobs.publish(JOB, {});
    await bq.publish(JOB, { fails: true }, { messageId: id });
    await run(2_000);
    assert.equal(await jobs.result(id), "made");
  }));

test("a message does not inherit lastProgress from another message with the same id", () =>
  withJobs({ maxAttempts: 1 }, async ({ bq, jobs, clock }) => {
    const resumedFrom: unknown[] = [];
    jobs.handle(JOB, (_, ctx) => {
      resumedFrom.push(ctx.lastProgress);
      ctx.progress(resumedFrom.length);
      throw new Error("no");
    });
    void bq.run({ queues: ["a", "b"] });
    for (const queue of ["a", "b", "b"]) {
      await bq.publish(JOB, {}, { messageId: "event-1", queue });
      await clock.advance(1_000);
    }
    assert.deepEqual(resumedFrom, [undefined, undefined, undefined]);
  }));

test("a cancelled job shows its attempt while its handler still runs", () =>
  withJobs({}, async ({ jobs, clock, run }) => {
    jobs.handle(JOB, () => clock.sleep(20_000));
    const id = await jobs.publish(JOB, {});
    await run(100);
    await jobs.cancel(id);
    await clock.advance(1_000);
    assert.equal((await jobs.status(id))?.attempt, 1);
  }));

test("if the save of a job's progress hangs in a shutdown, the requeue waits for half a second", () =>
  withJobs({ shutdownTimeoutMs: 10_000 }, async (fixture) => {
    const { bq, jobs, clock, run } = fixture;
    let abortedAtMs = NaN;
    jobs.handle(JOB, async (_, ctx) => {
      ctx.signal.addEventListener("abort", () => abortedAtMs = clock.elapsed());
      fixture.fault = (method) => method === "swap" ? new Promise(() => {}) : undefined;
      ctx.progress("half");
      await clock.sleep(HOUR, ctx.signal);
    });
    await jobs.publish(JOB, {});
    await run();
    const { bq: observer } = fixture.client();

    void bq.stop();
    while (Number.isNaN(abortedAtMs)) await clock.advance(10);
    await clock.advance(abortedAtMs + 499 - clock.elapsed());
    assert.equal((await observer.size()).ready, 0);
    await clock.advance(1);
    assert.equal((await observer.size()).ready, 1);
  }));

test("a job that a duplicate has marked failed stays failed if middleware skips its handler", () =>
  withJobs({}, async ({ bq, jobs, clock, client, run }) => {
    const id = await jobs.publish(JOB, {});
    const [original] = await Array.fromAsync(bq.peek());
    bq.use({ name: "skip", handle: (_ctx, _next) => clock.sleep(1_000) });
    jobs.handle(JOB, () => assert.fail("the middleware skips the handler"));
    await run();

    const other = client();
    other.jobs.handle(JOB, () => Promise.reject(new NonRetriableError("no such user")));
    await other.bq.publishRaw("default", original!.body);
    void other.bq.run();
    await clock.advance(100);
    assert.equal((await jobs.status(id))?.state, "failed");

    await clock.advance(2_000);
    assert.equal((await jobs.status(id))?.state, "failed");
  }));
