/**
 * The status of a job is true: for a reused id, an odd result, a late cancel, a redrive and a deploy.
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

const partsOf = (count: number) =>
  Array.from({ length: count }, (_, n) => ({ message: PART, data: { n } }));

test("the id of another kind of job is refused, unless that job would start anew", () =>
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

test("a result that is not JSON is left out, with one warning for its URN", () =>
  withJobs({}, async ({ jobs, run, seen }) => {
    const circle: Record<string, unknown> = {};
    const values = [new Response(null), new Map(), 1n, NaN, () => {}, circle.self = circle];
    jobs.handle(JOB, ({ n }) => values[Number(n)]);
    const ids = await Promise.all(values.map((_, n) => jobs.publish(JOB, { n })));
    await run();
    for (const id of ids) assert.equal(await jobs.result(id), undefined);
    assert.deepEqual(seen.of("warning").map(({ code }) => code), ["resultIgnored"]);
  }));

test("a job that has run despite a cancel shows its attempt and its result", () =>
  withJobs({}, async ({ jobs, clock, run }) => {
    jobs.handle(JOB, () => clock.sleep(100).then(() => "paid"));
    const ids = [await jobs.publish(JOB, {}), await jobs.publish(JOB, {})];
    await run(10);
    await Promise.all(ids.map((id) => jobs.cancel(id)));
    await clock.advance(1_000);
    const statuses = await Promise.all(ids.map(async (id) => (await jobs.status(id))!));
    assert.deepEqual(statuses.map(({ state, attempt, result }) => ({ state, attempt, result })), [
      { state: "cancelled", attempt: 1, result: "paid" },
      { state: "cancelled", attempt: 0, result: undefined },
    ]);
  }));

test("a cancel drops the message on its way and its duplicates, and a later message runs", () =>
  withJobs({}, async ({ bq, jobs, clock, run }) => {
    const ran: unknown[] = [];
    jobs.handle(JOB, ({ n }) => (ran.push(n), n));
    await jobs.cancel("export-7");
    await clock.advance(1_000);
    await bq.publish(JOB, { n: 1 }, { messageId: "export-7" });
    const { body } = (await Array.fromAsync(bq.peek("default")))[0]!;
    await run(1_000);
    await bq.publishRaw("default", body);
    await clock.advance(1_000);
    await bq.publish(JOB, { n: 2 }, { messageId: "export-7" });
    await jobs.cancel(await jobs.publish(JOB, { n: 3 }, { messageId: "later", delayMs: HOUR }));
    await clock.advance(1_000);
    await bq.publish(JOB, { n: 4 }, { messageId: "later" });
    await clock.advance(0);
    assert.deepEqual({ ran, result: await jobs.result("export-7") }, { ran: [2, 4], result: 2 });
  }));

test("a parent waits for a part that is redriven, and counts the failed ones", () =>
  withJobs({ concurrency: 5 }, async ({ bq, jobs, clock, run }) => {
    let isMended = false;
    jobs.handle(PART, async ({ n }) => {
      if (n === 0 && !isMended) throw new NonRetriableError("disk full");
      await clock.sleep(10_000);
    });
    jobs.handle(JOB, async (_, ctx) => (await ctx.parts()).map(({ state }) => state));
    const id = await jobs.publish(JOB, {}, { after: partsOf(2) });
    await run(5_000);
    assert.deepEqual((await jobs.status(id))?.parts, { total: 2, ended: 1, failed: 1 });
    assert.deepEqual((await jobs.parts(id)).map(({ error }) => error?.message), [
      "disk full",
      undefined,
    ]);
    isMended = true;
    await Promise.all([redrive(bq, "default.dlq"), clock.advance(20_000)]);
    const { result, parts } = (await jobs.status(id))!;
    assert.deepEqual({ result, parts }, {
      result: ["done", "done"],
      parts: { total: 2, ended: 2, failed: 0 },
    });
    await assert.rejects(jobs.parts("none"), { code: "unknown_job" });
  }));

test("a redriven parent waits for its redriven parts, also long after its deadline", () =>
  withJobs({ concurrency: 5 }, async ({ bq, jobs, clock, run }) => {
    let isMended = false;
    jobs.handle(PART, async () => {
      if (!isMended) throw new NonRetriableError("disk full");
      await clock.sleep(100_000);
    });
    jobs.handle(JOB, async (_, ctx) => {
      if ((await ctx.parts()).every(({ state }) => state === "done")) return ctx.attempt;
      throw new NonRetriableError("a part has failed");
    });
    const id = await jobs.publish(JOB, {}, { after: partsOf(2), deadlineMs: 200_000 });
    await run(300_000);
    assert.equal((await jobs.status(id))?.state, "failed");
    isMended = true;
    await Promise.all([redrive(bq, "default.dlq"), clock.advance(50_000)]);
    assert.equal((await jobs.status(id))?.state, "waiting");
    await clock.advance(60_000);
    assert.equal(await jobs.result(id), 1);
  }));

test("a new job with an id goes straight to the broker, and leaves no timer", () =>
  withJobs({}, async ({ bq, jobs }) => {
    await jobs.publish(JOB, {}, { messageId: "now" });
    await jobs.publish(JOB, {}, { messageId: "now" });
    await jobs.publish(JOB, {}, { messageId: "later", delayMs: HOUR });
    const { ready, timers } = await bq.size();
    assert.deepEqual({ ready, timers }, { ready: 1, timers: 1 });
  }));

for (const outage of ["refuses", "hangs"]) {
  test(`while the broker ${outage}, a job with an id is published, and runs once`, async () => {
    const [clock, inner] = [fakeClock(), memory()];
    const back = Promise.withResolvers<void>();
    let [isDown, runs] = [true, 0];
    const publish: typeof inner.publish = async (queue, messages, options) => {
      if (isDown && outage === "refuses") {
        return messages.map(() => ({ status: "failed", error: new Error("down") }));
      }
      if (isDown) await back.promise;
      return await inner.publish(queue, messages, options);
    };
    const options = { clock, companion: memoryCompanion(), deadLetter: true, onEvent() {} };
    const bq = new BabelQueue({ ...inner, publish }, options);
    const jobs = new Jobs(bq).handle(JOB, () => ++runs);
    await Promise.all([jobs.publish(JOB, {}, { messageId: "a" }), clock.advance(1_000)]);
    await jobs.publish(JOB, {}, { messageId: "b" });
    isDown = false;
    back.resolve();
    void bq.run();
    await clock.advance(1_000);
    assert.equal(runs, 2);
    await clock.advance(120_000);
    await Promise.all([bq.close(), clock.advance(60_000)]);
    assert.equal(runs, 2);
  });
}

test("a spare timer whose removal has failed does not repeat its job", () =>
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

test("parts that miss the queue of their job give one warning", () =>
  withJobs({}, async ({ jobs, seen }) => {
    const codes = () => seen.of("warning").map(({ code }) => code);
    const named = partsOf(1).map((part) => ({ ...part, queue: "default" }));
    await jobs.publish(JOB, {}, { after: partsOf(1) });
    await jobs.publish(JOB, {}, { queue: "media", after: named });
    assert.deepEqual(codes(), []);
    for (const _ of [1, 2]) await jobs.publish(JOB, {}, { queue: "media", after: partsOf(2) });
    assert.deepEqual(codes(), ["partsOnDefaultQueue"]);
  }));

test("each run goes on from the last progress: after a stop, a timeout, errors and a redrive", () =>
  withJobs({ maxAttempts: 3, shutdownTimeoutMs: 1_000 }, async (fixture) => {
    const { bq, jobs, clock, store, run } = fixture;
    const swap = store.swap.bind(store);
    store.swap = (swaps) => clock.sleep(50).then(() => swap(swaps));
    const began: unknown[] = [];
    const handler = async (_: unknown, ctx: JobContext): Promise<void> => {
      const runs = began.push(ctx.lastProgress);
      if (runs === 5) return;
      if (runs === 3) throw new Error("before any progress");
      await clock.sleep(890);
      ctx.progress(runs);
      await (runs === 4 ? Promise.reject(new Error("at the end")) : clock.sleep(HOUR, ctx.signal));
    };
    jobs.handle(JOB, handler);
    const [id] = await Promise.all([jobs.publish(JOB, {}), clock.advance(100)]);
    await run();
    const fresh = fixture.client();
    fresh.jobs.handle(JOB, handler, { timeoutMs: 900 });
    void fresh.bq.run();
    await Promise.all([bq.close(), clock.advance(10_000)]);
    await Promise.all([redrive(fresh.bq, "default.dlq"), clock.advance(10_000)]);
    const { state, progress } = (await fresh.jobs.status(id))!;
    assert.deepEqual(
      { began, state, progress },
      { began: [undefined, 1, 2, 2, 4], state: "done", progress: undefined },
    );
  }));

test("a job that starts anew has no last progress, and restart: false leaves one as it is", () =>
  withJobs({ maxAttempts: 1 }, async ({ jobs, clock, run }) => {
    const began: unknown[] = [];
    jobs.handle(JOB, (_, ctx) => {
      began.push(ctx.lastProgress);
      ctx.progress("half");
      throw new Error("no");
    });
    await jobs.cancel("cancelled");
    await run();
    for (const restart of [true, false, true]) {
      await jobs.publish(JOB, {}, { messageId: "failed", restart });
      await jobs.publish(JOB, {}, { messageId: "cancelled", restart: false, after: partsOf(1) });
      await clock.advance(1_000);
    }
    assert.deepEqual(
      { began, state: (await jobs.status("cancelled"))?.state },
      { began: [undefined, undefined], state: "cancelled" },
    );
    await assert.rejects(jobs.publish(JOB, {}, { restart: false }), /unless 'messageId' is set/);
  }));

test("a handler that computes and awaits its progress lets a timer fire", async () => {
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

test('with ifUnknown: "wait", a result waits for a job that has no record yet', () =>
  withJobs({}, async ({ bq, jobs, clock, run }) => {
    jobs.handle(JOB, () => "exported");
    const waiting = jobs.result("export-7", { ifUnknown: "wait" });
    await assert.rejects(jobs.result("export-7"), { code: "unknown_job" });
    await assert.rejects(jobs.result("x", { ifUnknown: "ignore" as never }), /'ifUnknown'/);
    await run(10_000);
    await bq.publish(JOB, {}, { messageId: "export-7" });
    await clock.advance(0);
    assert.equal(await waiting, "exported");
  }));

test("waiters read a young job early and together, and an old one at the beats", () =>
  withJobs({}, async ({ jobs, clock, calls }) => {
    const left = new AbortController();
    const ids = await Promise.all(Array.from({ length: 100 }, () => jobs.publish(JOB, {})));
    const readsWithin = async (ms: number): Promise<number> => {
      calls.length = 0;
      await clock.advance(ms);
      return calls.filter((name) => name === "find").length;
    };
    const watch = (id: string) => Array.fromAsync(jobs.watch(id, { signal: left.signal }));
    const watching = ids.map(watch);
    const early = await readsWithin(20);
    await clock.advance(10_000);
    watching.push(watch(ids[0]!));
    const late = await readsWithin(1_000);
    left.abort();
    await Promise.all(watching);
    assert.ok(early >= 5 && early <= 7 && late <= 6, `${early} early and ${late} late reads`);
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

test("no message goes on from the progress of another with its id", () =>
  withJobs({ maxAttempts: 1 }, async ({ bq, jobs, clock }) => {
    const began: unknown[] = [];
    jobs.handle(JOB, (_, ctx) => {
      ctx.progress(began.push(ctx.lastProgress));
      throw new Error("no");
    });
    void bq.run({ queues: ["a", "b"] });
    for (const queue of ["a", "b", "b"]) {
      await bq.publish(JOB, {}, { messageId: "event-1", queue });
      await clock.advance(1_000);
    }
    assert.deepEqual(began, [undefined, undefined, undefined]);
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
