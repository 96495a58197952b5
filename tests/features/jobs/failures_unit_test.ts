/**
 * Tests jobs that fail, time out or are cancelled, and jobs whose store is down
 * (`features/jobs/job_worker.ts`, `job_run.ts` and `publishing.ts`).
 *
 * A job's state is a _record_ in the companion's store, which `find` reads and `swap` writes. A
 * _plain_ message is not a job. A _mark_ is the `idempotent` plugin's entry for a handled message.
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

const ONE_RETRY = { maxAttempts: 2, retry: { baseMs: 1_000, jitter: "none" } } as const;

test("a failing job is 'retrying' and then 'failed' with its error, and a redrive runs it again", () =>
  withJobs(ONE_RETRY, async ({ jobs, bq, clock, run }) => {
    let isBroken = true;
    let finalFailureCalls = 0;
    jobs.handle(JOB, () => isBroken ? Promise.reject(new RangeError("disk full")) : "mended", {
      onFinalFailure: () => finalFailureCalls++,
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

    // Simulate a redrive by publishing a message with the same id.
    isBroken = false;
    await bq.publish(JOB, {}, { messageId: id });
    await clock.advance(0);
    assert.equal(await jobs.result(id), "mended");
    assert.equal(finalFailureCalls, 1);
  }));

test("a job with an invalid payload fails with an error that names the field", () =>
  withJobs({}, async ({ jobs, run }) => {
    jobs.handle(defineMessage(JOB, z.object({ user: z.number() })), () => {});
    const id = await jobs.publish(JOB, {});
    await run();
    await assert.rejects(jobs.result(id), /it failed: .*user/);
  }));

test("a job whose handler returns after its timeout is retried and then fails", () =>
  withJobs(ONE_RETRY, async ({ jobs, clock, run }) => {
    jobs.handle(JOB, () => clock.sleep(600), { timeoutMs: 100 });
    const id = await jobs.publish(JOB, {});
    // Attempt 1 times out at 100 ms, and returns at 600 ms. Attempt 2 is due at 1,100 ms.
    await run(800);
    assert.equal((await jobs.status(id))?.state, "retrying");
    await clock.advance(2_000);
    assert.equal((await jobs.status(id))?.state, "failed");
  }));

test("a job whose result is too large is done, and result() rejects with the size", () =>
  withJobs({}, async ({ jobs, run }) => {
    // The limit is 1,048,576 bytes of JSON, which this string exceeds by its two quotes.
    jobs.handle(JOB, () => "x".repeat(1_048_576));
    const id = await jobs.publish(JOB, {});
    await run();
    const { state, attempt } = (await jobs.status(id))!;
    assert.deepEqual({ state, attempt }, { state: "done", attempt: 1 });
    await assert.rejects(jobs.result(id), {
      code: "invalid_data",
      message: /1048578 bytes, limit 1048576/,
    });
  }));

test("with gdpr(), personal data is redacted from a job's error", () =>
  withJobs(ONE_RETRY, async ({ jobs, bq, seen, run }) => {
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

test("while the store is down, a job waits without using an attempt, and a plain message still runs", () =>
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

test("if a result cannot be stored, only the write is retried, and the mark waits for it", () =>
  withJobs({}, async (fixture) => {
    const { jobs, bq, clock, run, seen } = fixture;
    const marks = new InMemoryStore({ clock });
    let runs = 0;
    bq.use(idempotent(marks, { clock }));
    jobs.handle(JOB, () => ++runs, { timeoutMs: 1_000 });
    const id = await jobs.publish(JOB, {});
    fixture.fault = (method) => method === "swap" ? rejectAsStoreDown() : undefined;
    await run(20_000);
    assert.equal(marks.seen(id), false);
    assert.deepEqual(seen.of("handled"), []);

    // The store recovers.
    fixture.fault = undefined;
    await clock.advance(30_000);
    assert.equal(runs, 1);
    assert.equal(await jobs.result(id), 1);
    assert.equal(marks.seen(id), true);
  }));

test("if a handler's failure cannot be stored, the message is not dead-lettered until the store recovers", () =>
  withJobs({ maxAttempts: 1 }, async (fixture) => {
    const { jobs, clock, run, seen } = fixture;
    jobs.handle(JOB, () => Promise.reject(new Error("no")));
    const id = await jobs.publish(JOB, {});
    fixture.fault = (method) => method === "swap" ? rejectAsStoreDown() : undefined;
    await run(20_000);
    assert.deepEqual(seen.of("deadLettered"), []);

    fixture.fault = undefined;
    await clock.advance(30_000);
    assert.equal((await jobs.status(id))?.state, "failed");
    assert.equal(seen.of("deadLettered").length, 1);
  }));

test("a job whose handler a middleware skips is done without a result", () =>
  withJobs({}, async ({ jobs, bq, run }) => {
    bq.use((ctx, next) => ctx.messageId === "skipped" ? undefined : next());
    jobs.handle(JOB, () => "ran");
    await bq.publish(JOB, {}, { messageId: "skipped" });
    await run();
    assert.equal((await jobs.status("skipped"))?.state, "done");
    assert.equal(await jobs.result("skipped"), undefined);
  }));

test("a job whose record cannot be decoded still runs", () =>
  withJobs({}, async ({ jobs, bq, store, run }) => {
    bq.use((_, next) => next());
    jobs.handle(JOB, () => "ran");
    // Records are stored under the queue "jobs memory:", and `dueAtMs` is their expiry.
    const broken = { queue: "jobs memory:", version: "1", dueAtMs: 8e15, data: Uint8Array.of(0) };
    await store.put([{ ...broken, id: "jobs memory: broken" }]);
    await bq.publish(JOB, {}, { messageId: "broken" });
    await run();
    assert.equal(await jobs.result("broken"), "ran");
  }));

// Only the HTTP companion of edge functions reports a lost reply as `publish_uncertain`.
for (
  const { what, options } of [
    { what: "a job with a messageId", options: { messageId: "a" } },
    { what: "a job with parts", options: { after: [{ message: JOB, data: {} }] } },
  ]
) {
  test(`publishing ${what} rejects with 'connection' if the companion does not confirm the write`, () =>
    withJobs({}, async (fixture) => {
      const lost = Object.assign(new Error("the answer is lost"), { code: "publish_uncertain" });
      fixture.fault = (method) => method === "swap" ? Promise.reject(lost) : undefined;
      await assert.rejects(fixture.jobs.publish(JOB, {}, options), { code: "connection" });
    }));
}

test("a publish that fails in the store or at the broker leaves no record and no message", () =>
  withJobs({}, async (fixture) => {
    const { jobs, bq, records } = fixture;
    fixture.fault = rejectAsStoreDown;
    await assert.rejects(jobs.publish(JOB, {}), { code: "connection" });

    // The store recovers, but the broker refuses the next message.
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

test("plain messages still run when more jobs than the concurrency wait for an unresponsive store", () =>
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

test("progress that is not valid JSON causes one warning, and the job still succeeds", () =>
  withJobs({}, async ({ jobs, run, seen }) => {
    jobs.handle(JOB, (_, ctx) => {
      ctx.progress({ share: NaN });
      ctx.progress({ share: NaN });
      return 2;
    });
    const id = await jobs.publish(JOB, {});
    await run();
    assert.equal(await jobs.result(id), 2);
    assert.deepEqual(seen.of("warning").map(({ code }) => code), ["progressIgnored"]);
  }));

test("a run whose first progress is undefined gets no warning", () =>
  withJobs({}, async ({ jobs, run, seen }) => {
    jobs.handle(JOB, async (_, ctx) => (await ctx.progress(undefined), "ran"));
    const id = await jobs.publish(JOB, {});
    await run();
    assert.equal(await jobs.result(id), "ran");
    assert.deepEqual(seen.of("warning"), []);
  }));

test("a cancelled job whose handler ignores its signal is acknowledged at its timeout", () =>
  withJobs({ maxAttempts: 1 }, async ({ jobs, clock, run, seen }) => {
    jobs.handle(JOB, () => new Promise(() => {}), { timeoutMs: 5_000 });
    const id = await jobs.publish(JOB, {});
    await run(1_000);
    await jobs.cancel(id);
    await clock.advance(5_000);
    assert.equal(seen.of("handled").length, 1);
    assert.deepEqual(seen.of("deadLettered"), []);
  }));

test("after cancel() of an unknown id, a job that is published with that id still runs", () =>
  withJobs({}, async ({ jobs, run }) => {
    jobs.handle(JOB, () => "ran");
    await jobs.cancel("export-7");
    await jobs.publish(JOB, {}, { messageId: "export-7" });
    await run(1_000);
    assert.equal(await jobs.result("export-7"), "ran");
  }));

test("a late write of a timed-out attempt does not replace the state of the next attempt", () =>
  withJobs(ONE_RETRY, async ({ jobs, bq, client, store, clock, run }) => {
    jobs.handle(JOB, () => clock.sleep(10_000), { timeoutMs: 100 });
    const id = await jobs.publish(JOB, {});
    await run();

    // Attempt 1 times out, and the next write to the store is delayed by 3 s.
    const swap = store.swap.bind(store);
    store.swap = (...args) => {
      store.swap = swap;
      return clock.sleep(3_000).then(() => swap(...args));
    };
    await clock.advance(100);

    // Another worker starts attempt 2 before that write arrives.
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
    const marks = new InMemoryStore({ clock });
    const other = client();
    bq.use(idempotent(marks, { clock }));
    jobs.handle(JOB, async ({ n }, { messageId }) => {
      if (n === 1) await other.jobs.cancel(messageId);
      return n;
    });
    const id = await jobs.publish(JOB, { n: 1 });
    await run();
    assert.equal((await jobs.status(id))?.state, "cancelled");
    assert.equal(marks.seen(id), false);

    await jobs.publish(JOB, { n: 2 }, { messageId: id });
    await clock.advance(1_000);
    assert.equal(await jobs.result(id), 2);
  }));
