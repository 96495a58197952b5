/**
 * Jobs that fail, and jobs whose store does.
 *
 * @module
 * @level unit
 * @portable long
 */

import { defineMessage } from "@bq/core";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import assert from "node:assert/strict";
import { z } from "zod";
import { test } from "../../fixtures/harness.ts";
import { JOB, rejectAsStoreDown, withJobs } from "./fixture.ts";

const RETRIES = { maxAttempts: 2, retry: { baseMs: 1_000, jitter: "none" } } as const;

test("a failed attempt shows its error, the last one is final, and a redrive runs again", () =>
  withJobs(RETRIES, async ({ jobs, bq, clock, run }) => {
    let [isBroken, hooks] = [true, 0];
    jobs.handle(JOB, () => isBroken ? Promise.reject(new RangeError("disk full")) : "mended", {
      onFinalFailure: () => hooks++,
    });
    const id = await jobs.publish(JOB, {});
    const watching = Array.fromAsync(jobs.watch(id));
    await clock.advance(0);
    await run(1_000);
    const error = { name: "RangeError", message: "disk full" };
    assert.deepEqual(
      (await watching).map(({ state, attempt, error }) => ({ state, attempt, error })),
      [
        { state: "waiting", attempt: 0, error: undefined },
        { state: "retrying", attempt: 1, error },
        { state: "failed", attempt: 2, error },
      ],
    );
    isBroken = false;
    await bq.publish(JOB, {}, { messageId: id });
    await clock.advance(0);
    assert.deepEqual({ result: await jobs.result(id), hooks }, { result: "mended", hooks: 1 });
  }));

test("a job whose payload is invalid fails", () =>
  withJobs({}, async ({ jobs, run }) => {
    jobs.handle(defineMessage(JOB, z.object({ user: z.number() })), () => {});
    const id = await jobs.publish(JOB, {});
    await run();
    await assert.rejects(jobs.result(id), /it failed: .*user/);
  }));

test("a handler that returns after its timeout is not done", () =>
  withJobs(RETRIES, async ({ jobs, clock, run }) => {
    jobs.handle(JOB, () => clock.sleep(600), { timeoutMs: 100 });
    const id = await jobs.publish(JOB, {});
    const states = [];
    await run(800);
    states.push((await jobs.status(id))?.state);
    await clock.advance(2_000);
    states.push((await jobs.status(id))?.state);
    assert.deepEqual(states, ["retrying", "failed"]);
  }));

test("a result that is too large fails its job at once", () =>
  withJobs({}, async ({ jobs, run }) => {
    jobs.handle(JOB, () => "x".repeat(65_536));
    const id = await jobs.publish(JOB, {});
    await run();
    const { state, attempt, error } = (await jobs.status(id))!;
    assert.deepEqual({ state, attempt }, { state: "failed", attempt: 1 });
    assert.match(error!.message, /^Cannot store the result of a job/);
  }));

test("the error of a job has no personal data", () =>
  withJobs(RETRIES, async ({ jobs, bq, seen, run }) => {
    const User = defineMessage(
      JOB,
      z.object({ email: z.string().meta({ "x-gdpr-sensitive": true }) }),
    );
    bq.use(gdpr({ schemas: [User], cipher: new AesGcmCipher(new Uint8Array(32)) }));
    jobs.handle(User, ({ email }) => Promise.reject(new Error(`${email} is unknown`)));
    const id = await jobs.publish(User, { email: "ada@example.com" });
    await Promise.all([seen.waitFor("retried"), run()]);
    assert.equal((await jobs.status(id))?.error?.message, "[redacted] is unknown");
  }));

test("while the store is down, jobs wait without an attempt, and plain handlers go on", () =>
  withJobs({ concurrency: 2, maxAttempts: 1 }, async (fixture) => {
    const { jobs, bq, clock, run } = fixture;
    const ran: string[] = [];
    jobs.handle(JOB, () => void ran.push("job"), { timeoutMs: 1_000 });
    bq.handle("urn:babel:mails:send", () => void ran.push("mail"));
    const id = await jobs.publish(JOB, {});
    const result = jobs.result(id);
    await bq.publish("urn:babel:mails:send", {});
    fixture.fault = (method) => method === "find" ? new Promise(() => {}) : undefined;
    await run(30_000);
    fixture.fault = undefined;
    await clock.advance(30_000);
    await result;
    assert.deepEqual(ran, ["mail", "job"]);
  }));

test("when the result cannot be written, only that write is repeated, and the mark follows it", () =>
  withJobs({}, async (fixture) => {
    const { jobs, bq, clock, run, seen } = fixture;
    const marks = new InMemoryStore({ clock });
    let runs = 0;
    bq.use(idempotent(marks, { clock }));
    jobs.handle(JOB, () => ++runs, { timeoutMs: 1_000 });
    const id = await jobs.publish(JOB, {});
    fixture.fault = (method) => method === "swap" ? rejectAsStoreDown() : undefined;
    await run(20_000);
    assert.deepEqual({ marked: marks.seen(id), handled: seen.of("handled") }, {
      marked: false,
      handled: [],
    });
    fixture.fault = undefined;
    await clock.advance(30_000);
    assert.deepEqual({ runs, result: await jobs.result(id), marked: marks.seen(id) }, {
      runs: 1,
      result: 1,
      marked: true,
    });
  }));

test("a failure is stored before its dead letter, also after an outage", () =>
  withJobs({ maxAttempts: 1 }, async (fixture) => {
    const { jobs, clock, run, seen } = fixture;
    jobs.handle(JOB, () => Promise.reject(new Error("no")));
    const id = await jobs.publish(JOB, {});
    fixture.fault = (method) => method === "swap" ? rejectAsStoreDown() : undefined;
    await run(20_000);
    assert.deepEqual(seen.of("deadLettered"), []);
    fixture.fault = undefined;
    await clock.advance(30_000);
    assert.deepEqual({
      state: (await jobs.status(id))?.state,
      dead: seen.of("deadLettered").length,
    }, { state: "failed", dead: 1 });
  }));

test("a job that a plugin ends is done, and a record that cannot be read stops no job", () =>
  withJobs({}, async ({ jobs, bq, store, run }) => {
    bq.use((ctx, next) => ctx.messageId === "skipped" ? undefined : next());
    jobs.handle(JOB, () => "ran");
    const broken = { queue: "jobs memory:", version: "1", dueAtMs: 8e15, data: Uint8Array.of(0) };
    await store.put([{ ...broken, id: "jobs memory: broken" }]);
    for (const messageId of ["skipped", "broken"]) await bq.publish(JOB, {}, { messageId });
    await run();
    assert.deepEqual([await jobs.result("skipped"), await jobs.result("broken")], [
      undefined,
      "ran",
    ]);
  }));

test("a job that an ordinary companion has not confirmed fails with 'connection'", () =>
  withJobs({}, async (fixture) => {
    const lost = Object.assign(new Error("the answer is lost"), { code: "publish_uncertain" });
    fixture.fault = (method) => method === "swap" ? Promise.reject(lost) : undefined;
    for (const options of [{ messageId: "a" }, { after: [{ message: JOB, data: {} }] }]) {
      await assert.rejects(fixture.jobs.publish(JOB, {}, options), { code: "connection" });
    }
  }));

test("a publish that fails leaves no job that waits forever", () =>
  withJobs({}, async (fixture) => {
    const { jobs, bq, records } = fixture;
    fixture.fault = rejectAsStoreDown;
    await assert.rejects(jobs.publish(JOB, {}), { code: "connection" });
    fixture.fault = undefined;
    bq.transport.publish = () => Promise.resolve([{ status: "failed", error: new Error("full") }]);
    await assert.rejects(jobs.publish(JOB, {}, { key: "7", messageId: "a" }), /full/);
    const { ready, delayed } = await bq.size();
    assert.deepEqual({ records: await records(), ready, delayed }, {
      records: 0,
      ready: 0,
      delayed: 0,
    });
  }));

test("plain messages pass many jobs that wait for a silent store", () =>
  withJobs({ concurrency: 10 }, async (fixture) => {
    const { jobs, bq, clock, run } = fixture;
    const ran = { jobs: 0, mails: 0 };
    jobs.handle(JOB, () => void ran.jobs++);
    bq.handle("urn:babel:mails:send", () => void ran.mails++);
    for (let n = 0; n < 30; n++) await jobs.publish(JOB, {});
    for (let n = 0; n < 30; n++) await bq.publish("urn:babel:mails:send", {});
    fixture.fault = () => new Promise(() => {});
    await run(20_000);
    assert.deepEqual(ran, { jobs: 0, mails: 30 });
    fixture.fault = undefined;
    await clock.advance(40_000);
    assert.deepEqual(ran, { jobs: 30, mails: 30 });
  }));

test("progress that cannot be stored is one warning, and the job goes on", () =>
  withJobs({}, async ({ jobs, run, seen }) => {
    jobs.handle(JOB, (_, ctx) => [0, 1].map(() => ctx.progress({ share: 0 / 0 })).length);
    const id = await jobs.publish(JOB, {});
    await run();
    assert.deepEqual({
      result: await jobs.result(id),
      warnings: seen.of("warning").map(({ code }) => code),
    }, {
      result: 2,
      warnings: ["progressIgnored"],
    });
  }));

test("a cancelled job whose handler ignores its signal is acknowledged at its timeout", () =>
  withJobs({ maxAttempts: 1 }, async ({ jobs, clock, run, seen }) => {
    jobs.handle(JOB, () => new Promise(() => {}), { timeoutMs: 5_000 });
    const id = await jobs.publish(JOB, {});
    await run(1_000);
    await jobs.cancel(id);
    await clock.advance(5_000);
    assert.deepEqual({ acknowledged: seen.of("handled").length, dead: seen.of("deadLettered") }, {
      acknowledged: 1,
      dead: [],
    });
  }));

test("a cancel of an unknown id does not keep a job from taking that id", () =>
  withJobs({}, async ({ jobs, run }) => {
    jobs.handle(JOB, () => "ran");
    await jobs.cancel("export-7");
    await jobs.publish(JOB, {}, { messageId: "export-7" });
    await run(1_000);
    assert.equal(await jobs.result("export-7"), "ran");
  }));

test("a late write of a timed-out attempt does not replace the state of the next attempt", () =>
  withJobs(RETRIES, async ({ jobs, bq, client, store, clock, run }) => {
    jobs.handle(JOB, () => clock.sleep(10_000), { timeoutMs: 100 });
    const id = await jobs.publish(JOB, {});
    await run();
    const swap = store.swap.bind(store);
    store.swap = (...given) => {
      store.swap = swap;
      return clock.sleep(3_000).then(() => swap(...given));
    };
    await clock.advance(100);
    bq.pause();
    const other = client();
    other.jobs.handle(JOB, () => clock.sleep(10_000));
    void other.bq.run();
    await clock.advance(3_000);
    const { state, attempt, error } = (await other.jobs.status(id))!;
    assert.deepEqual({ state, attempt, error }, { state: "running", attempt: 2, error: undefined });
  }));

test("a job that is cancelled as its handler returns gets no mark, so its id can be used again", () =>
  withJobs({}, async ({ jobs, bq, client, clock, run }) => {
    const [marks, other] = [new InMemoryStore({ clock }), client()];
    bq.use(idempotent(marks, { clock }));
    jobs.handle(JOB, async ({ n }, { messageId }) => {
      if (n === 1) await other.jobs.cancel(messageId);
      return n;
    });
    const id = await jobs.publish(JOB, { n: 1 });
    await run();
    assert.deepEqual({ state: (await jobs.status(id))?.state, marked: marks.seen(id) }, {
      state: "cancelled",
      marked: false,
    });
    await jobs.publish(JOB, { n: 2 }, { messageId: id });
    await clock.advance(1_000);
    assert.equal(await jobs.result(id), 2);
  }));
