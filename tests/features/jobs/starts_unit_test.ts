/**
 * The starts of an id that is published with `restart: "finished"`.
 *
 * @module
 * @level unit
 */

import { NonRetriableError, RetryAfterError } from "@bq/core";
import { defineCompanion } from "@bq/core/companion";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import { planDrop, planRetryJobs } from "@bq/core/operations";
import assert from "node:assert/strict";
import { text } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { type Fixture, HOUR, JOB, withJobs } from "./fixture.ts";

const PART = "urn:babel:photos:resize";
const ID = "export-7";
const AGAIN = { messageId: ID, restart: "finished" } as const;
const LATER = { ...AGAIN, delayMs: HOUR };
const after = [{ message: PART, data: {} }];

/** Registers the handlers, and returns the list of the job's runs. */
function handle({ jobs }: Fixture, fails: () => boolean = () => false): unknown[] {
  const ran: unknown[] = [];
  jobs.handle(PART, () => {}).handle(JOB, ({ n }) => {
    ran.push(n);
    if (fails()) throw new NonRetriableError("the disk is full");
    return `file-${n}`;
  });
  return ran;
}

async function stateOf({ jobs }: Fixture): Promise<string | undefined> {
  return (await jobs.status(ID))?.state;
}

/** Handles the messages that are ready, while the clock stands still. */
async function runReady({ bq, clock }: Pick<Fixture, "bq" | "clock">): Promise<void> {
  const stop = new AbortController();
  const running = bq.run({ signal: stop.signal });
  await clock.advance(0);
  stop.abort();
  await Promise.all([running, clock.advance(0)]);
}

/** Runs a first start, and returns its message. */
async function runFirst({ bq, jobs, clock }: Fixture): Promise<Uint8Array> {
  await jobs.publish(JOB, { n: 1 }, AGAIN);
  const [message] = await Array.fromAsync(bq.peek("default"));
  await runReady({ bq, clock });
  return message!.body;
}

for (
  const [kind, more] of Object.entries({ job: {}, "keyed job": { key: "a" }, parent: { after } })
) {
  test(`each burst runs a ${kind} once, under idempotency and a plugin that replaces meta`, () =>
    withJobs({}, async (fixture) => {
      const { bq, jobs, clock, run } = fixture;
      bq.use(idempotent(new InMemoryStore()));
      bq.use({ name: "region", publish: (_, next) => next({ meta: { region: "eu" } }) });
      const ran = handle(fixture);
      const publishers = [jobs, fixture.client().jobs, jobs];
      await run();
      for (const n of [1, 2, 3]) {
        bq.pause();
        await Promise.all(publishers.map((one) => one.publish(JOB, { n }, { ...AGAIN, ...more })));
        bq.resume();
        await clock.advance(5_000);
        assert.equal((await jobs.status(ID))?.result, `file-${n}`);
      }
      assert.deepEqual(ran, [1, 2, 3]);
    }));
}

test("a first start goes straight to the broker, with its key", async () => {
  const keys: unknown[] = [];
  await withJobs({}, async ({ jobs }) => {
    await jobs.publish(JOB, {}, { ...AGAIN, key: "a" });
    assert.deepEqual(keys, ["a"]);
  }, (transport) => ({
    ...transport,
    publish(queue, messages, options) {
      keys.push(...messages.map(({ key }) => key));
      return transport.publish(queue, messages, options);
    },
  }));
});

test("only 'finished' restarts a done job, also one without a version, and not as another URN", () =>
  withJobs({}, async (fixture) => {
    const { jobs, clock, run } = fixture;
    const ran = handle(fixture);
    await run();
    for (const [n, restart] of ([true, true, "finished", true, false] as const).entries()) {
      await jobs.publish(JOB, { n }, { messageId: ID, restart });
      await clock.advance(2_000);
    }
    assert.deepEqual(ran, [0, 2]);
    await assert.rejects(jobs.publish(PART, {}, AGAIN), /has that id/);
    await assert.rejects(
      jobs.publish(JOB, {}, { restart: "finished" }),
      /unless 'messageId' is set/,
    );
    await assert.rejects(
      jobs.publish(JOB, {}, { ...AGAIN, restart: "done" as never }),
      /"finished"/,
    );
  }));

const ENDS: Record<string, (fixture: Fixture) => Promise<unknown>> = {
  "succeeds": runReady,
  "fails": runReady,
  "is dropped": async ({ bq }) => (await planDrop(bq, "default", { where: "data.n:1" })).apply(),
  "has no handler": ({ client, clock }) =>
    runReady({ ...client({ onUnknownUrn: "dead_letter" }), clock }),
};

for (const [how, end] of Object.entries(ENDS)) {
  test(`a start ends when its own message ${how}`, () =>
    withJobs({}, async (fixture) => {
      handle(fixture, () => how === "fails");
      await fixture.jobs.publish(JOB, { n: 1 }, AGAIN);
      await end(fixture);
      assert.equal(await stateOf(fixture), how === "succeeds" ? "done" : "failed");
    }));

  test(`a start goes on waiting when a duplicate of the one before ${how}`, () =>
    withJobs({}, async (fixture) => {
      const { bq, jobs } = fixture;
      handle(fixture, () => how === "fails");
      const body = await runFirst(fixture);
      await jobs.publish(JOB, { n: 2 }, LATER);
      await bq.publishRaw("default", body);
      await end(fixture);
      assert.equal((await bq.size()).ready, 0);
      assert.equal(await stateOf(fixture), "waiting");
    }));
}

test("a duplicate does not free the id of a cancelled start that still runs", () =>
  withJobs({ concurrency: 2 }, async (fixture) => {
    const { bq, jobs, clock, run } = fixture;
    jobs.handle(JOB, ({ n }) => n === 2 ? clock.sleep(10_000) : undefined);
    const body = await runFirst(fixture);
    await jobs.publish(JOB, { n: 2 }, AGAIN);
    await run(2_000);
    await jobs.cancel(ID);
    await bq.publishRaw("default", body);
    await clock.advance(1_000);
    assert.equal(await jobs.erase(ID), false);
    await clock.advance(10_000);
    assert.equal(await jobs.erase(ID), true);
  }));

test("bq.cancel leaves the retry of a start alone", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs, clock, run } = fixture;
    jobs.handle(JOB, (_, ctx) => {
      if (ctx.attempt === 1) throw new RetryAfterError(5_000);
    });
    await jobs.publish(JOB, {}, AGAIN);
    await run(1_000);
    await bq.cancel(ID);
    await clock.advance(10_000);
    assert.equal(await stateOf(fixture), "done");
  }));

test("a retry from the dead letter of an earlier start ends the job", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs, clock, run } = fixture;
    const ran: unknown[] = handle(fixture, () => ran.length <= 2);
    await runFirst(fixture);
    await jobs.publish(JOB, { n: 2 }, AGAIN);
    await run(2_000);
    await (await planDrop(bq, "default.dlq", { where: "data.n:2" })).apply();
    await (await planRetryJobs(bq, { id: ID })).apply();
    await clock.advance(2_000);
    assert.equal((await jobs.status(ID))?.result, "file-1");
  }));

for (const end of ["file-1", "job_failed"]) {
  test(`a waiter gets ${end} although the id restarts between its reads, and a later one waits`, () =>
    withJobs({}, async (fixture) => {
      const { bq, jobs, clock, store } = fixture;
      handle(fixture, () => end === "job_failed");
      const elsewhere = fixture.client({ companion: defineCompanion(store) }).jobs;
      const ends: unknown[] = [];
      const wait = () =>
        elsewhere.result(ID).catch(({ code }) => code).then((one) => ends.push(one));
      await jobs.publish(JOB, { n: 1 }, AGAIN);
      void wait();
      await clock.advance(1_000);
      await runReady({ bq, clock });
      await jobs.publish(JOB, { n: 2 }, LATER);
      assert.equal(ends.length, 0);
      void wait();
      await clock.advance(1_000);
      assert.deepEqual(ends, [end]);
    }));
}

for (const end of ["run", "cancel", "erase"] as const) {
  test(`the previous result leaves the store with the next ${end}`, () =>
    withJobs({}, async (fixture) => {
      const { jobs, store, run } = fixture;
      const stored = async () => text((await store.find([`jobs memory: ${ID}`]))[0]!.data);
      handle(fixture);
      await runFirst(fixture);
      await jobs.publish(JOB, { n: 2 }, AGAIN);
      assert.match(await stored(), /file-1/);
      assert.equal((await jobs.status(ID))?.result, undefined);
      await (end === "run" ? run(2_000) : jobs[end](ID));
      assert.doesNotMatch(await stored(), /file-1/);
    }));
}

test("the parts of a done parent expire, although its id restarts during its idempotency mark", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs, clock, run } = fixture;
    bq.use(idempotent(Object.assign(new InMemoryStore(), { remember: () => clock.sleep(5_000) })));
    handle(fixture);
    await jobs.publish(JOB, {}, { ...AGAIN, after });
    void jobs.result(ID).then(async () => {
      await clock.sleep(100);
      await jobs.publish(JOB, {}, LATER);
    });
    await run(10_000);
    assert.equal(await stateOf(fixture), "waiting");
    const records = await fixture.store.list("jobs memory:", { max: 2 });
    assert.equal(records.filter(({ dueAtMs }) => dueAtMs <= clock.now() + HOUR).length, 1);
  }));
