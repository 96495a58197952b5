/**
 * Tests job ids that are published repeatedly with `restart: "finished"`
 * (`features/jobs/starts.ts`).
 *
 * Each publish that takes effect is a _start_. All starts of an id share one status record, which
 * only the current start's message may change. A _parent_ is a job that waits for other jobs, its
 * _parts_.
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
const RESTART = { messageId: ID, restart: "finished" } as const;
const DELAYED_RESTART = { ...RESTART, delayMs: HOUR };
const after = [{ message: PART, data: {} }];

/** Registers the handlers, and returns a list that receives the `data.n` of each run. */
function registerHandlers({ jobs }: Fixture, fails: () => boolean = () => false): unknown[] {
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
async function runFirstStart({ bq, jobs, clock }: Fixture): Promise<Uint8Array> {
  await jobs.publish(JOB, { n: 1 }, RESTART);
  const [message] = await Array.fromAsync(bq.peek("default"));
  await runReady({ bq, clock });
  return message!.body;
}

for (
  const { kind, options } of [
    { kind: "job", options: {} },
    { kind: "keyed job", options: { key: "a" } },
    { kind: "parent", options: { after } },
  ]
) {
  test(`concurrent publishes run a ${kind} once, with idempotent and a plugin that replaces meta`, () =>
    withJobs({}, async (fixture) => {
      const { bq, jobs, clock, run } = fixture;
      bq.use(idempotent(new InMemoryStore()));
      bq.use({ name: "region", publish: (_, next) => next({ meta: { region: "eu" } }) });
      const ran = registerHandlers(fixture);
      const publishers = [jobs, fixture.client().jobs, jobs];
      await run();
      for (const n of [1, 2, 3]) {
        bq.pause();
        await Promise.all(
          publishers.map((publisher) => publisher.publish(JOB, { n }, { ...RESTART, ...options })),
        );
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
    await jobs.publish(JOB, {}, { ...RESTART, key: "a" });
    assert.deepEqual(keys, ["a"]);
  }, (transport) => ({
    ...transport,
    publish(queue, messages, options) {
      keys.push(...messages.map(({ key }) => key));
      return transport.publish(queue, messages, options);
    },
  }));
});

test("a done job restarts only with restart: 'finished', and only with the same URN", () =>
  withJobs({}, async (fixture) => {
    const { jobs, clock, run } = fixture;
    const ran = registerHandlers(fixture);
    await run();

    // Publish 0 creates the job, without a start's version. Only publish 2 restarts it.
    for (const [n, restart] of ([true, true, "finished", true, false] as const).entries()) {
      await jobs.publish(JOB, { n }, { messageId: ID, restart });
      await clock.advance(2_000);
    }
    assert.deepEqual(ran, [0, 2]);
    await assert.rejects(jobs.publish(PART, {}, RESTART), /has that id/);
  }));

test("publish() rejects restart: 'finished' without a messageId", () =>
  withJobs({}, async ({ jobs }) => {
    await assert.rejects(
      jobs.publish(JOB, {}, { restart: "finished" }),
      /unless 'messageId' is set/,
    );
  }));

test("publish() rejects an unknown value for restart", () =>
  withJobs({}, async ({ jobs }) => {
    await assert.rejects(
      jobs.publish(JOB, {}, { ...RESTART, restart: "done" as never }),
      /"finished"/,
    );
  }));

/** One way in which the message with `data.n` 1 can leave the queue. */
interface Outcome {
  how: string;
  handlerFails?: boolean;
  settleMessage: (fixture: Fixture) => Promise<unknown>;
  finalState: string;
}

const OUTCOMES: Outcome[] = [
  { how: "succeeds", settleMessage: runReady, finalState: "done" },
  { how: "fails", handlerFails: true, settleMessage: runReady, finalState: "failed" },
  {
    how: "is dropped",
    settleMessage: async ({ bq }) => (await planDrop(bq, "default", { where: "data.n:1" })).apply(),
    finalState: "failed",
  },
  {
    how: "has no handler",
    settleMessage: ({ client, clock }) =>
      runReady({ ...client({ onUnknownUrn: "dead_letter" }), clock }),
    finalState: "failed",
  },
];

for (const { how, handlerFails = false, settleMessage, finalState } of OUTCOMES) {
  test(`a start becomes '${finalState}' when its own message ${how}`, () =>
    withJobs({}, async (fixture) => {
      registerHandlers(fixture, () => handlerFails);
      await fixture.jobs.publish(JOB, { n: 1 }, RESTART);
      await settleMessage(fixture);
      assert.equal(await stateOf(fixture), finalState);
    }));

  test(`a start keeps waiting when a duplicate of the previous start ${how}`, () =>
    withJobs({}, async (fixture) => {
      const { bq, jobs } = fixture;
      registerHandlers(fixture, () => handlerFails);
      const body = await runFirstStart(fixture);
      await jobs.publish(JOB, { n: 2 }, DELAYED_RESTART);
      await bq.publishRaw("default", body);
      await settleMessage(fixture);
      assert.equal((await bq.size()).ready, 0);
      assert.equal(await stateOf(fixture), "waiting");
    }));
}

test("a duplicate does not free the id of a cancelled start that still runs", () =>
  withJobs({ concurrency: 2 }, async (fixture) => {
    const { bq, jobs, clock, run } = fixture;
    jobs.handle(JOB, ({ n }) => n === 2 ? clock.sleep(10_000) : undefined);
    const body = await runFirstStart(fixture);
    await jobs.publish(JOB, { n: 2 }, RESTART);
    await run(2_000);
    await jobs.cancel(ID);
    await bq.publishRaw("default", body);
    await clock.advance(1_000);

    // `erase` returns false until the cancelled start's own message is gone.
    assert.equal(await jobs.erase(ID), false);
    await clock.advance(10_000);
    assert.equal(await jobs.erase(ID), true);
  }));

test("bq.cancel() does not cancel a start's pending retry", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs, clock, run } = fixture;
    jobs.handle(JOB, (_, ctx) => {
      if (ctx.attempt === 1) throw new RetryAfterError(5_000);
    });
    await jobs.publish(JOB, {}, RESTART);
    await run(1_000);
    await bq.cancel(ID);
    await clock.advance(10_000);
    assert.equal(await stateOf(fixture), "done");
  }));

test("retrying the dead letter of an earlier start finishes the job with that start's result", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs, clock, run } = fixture;
    // Both starts fail. The third run, which is the retry, succeeds.
    const ran: unknown[] = registerHandlers(fixture, () => ran.length <= 2);
    await runFirstStart(fixture);
    await jobs.publish(JOB, { n: 2 }, RESTART);
    await run(2_000);
    await (await planDrop(bq, "default.dlq", { where: "data.n:2" })).apply();
    await (await planRetryJobs(bq, { id: ID })).apply();
    await clock.advance(2_000);
    assert.equal((await jobs.status(ID))?.result, "file-1");
  }));

for (
  const { what, handlerFails, expected } of [
    { what: "result", handlerFails: false, expected: "file-1" },
    { what: "failure", handlerFails: true, expected: "job_failed" },
  ]
) {
  test(`after a restart between two polls, result() reports the old ${what}, but a new call waits`, () =>
    withJobs({}, async (fixture) => {
      const { bq, jobs, clock, store } = fixture;
      registerHandlers(fixture, () => handlerFails);
      // A separate companion is not notified of writes, so it sees changes only by polling.
      const remoteJobs = fixture.client({ companion: defineCompanion(store) }).jobs;
      const outcomes: unknown[] = [];
      const collectOutcome = () =>
        remoteJobs.result(ID).catch(({ code }) => code).then((outcome) => outcomes.push(outcome));
      await jobs.publish(JOB, { n: 1 }, RESTART);
      void collectOutcome();
      await clock.advance(1_000);
      await runReady({ bq, clock });
      await jobs.publish(JOB, { n: 2 }, DELAYED_RESTART);
      assert.equal(outcomes.length, 0);
      void collectOutcome();
      await clock.advance(1_000);
      assert.deepEqual(outcomes, [expected]);
    }));
}

for (const action of ["run", "cancel", "erase"] as const) {
  test(`the previous result is hidden after a restart, and deleted by the next ${action}`, () =>
    withJobs({}, async (fixture) => {
      const { jobs, store, run } = fixture;
      const readRecord = async () => text((await store.find([`jobs memory: ${ID}`]))[0]!.data);
      registerHandlers(fixture);
      await runFirstStart(fixture);
      await jobs.publish(JOB, { n: 2 }, RESTART);
      assert.match(await readRecord(), /file-1/);
      assert.equal((await jobs.status(ID))?.result, undefined);
      await (action === "run" ? run(2_000) : jobs[action](ID));
      assert.doesNotMatch(await readRecord(), /file-1/);
    }));
}

test("a done parent's parts expire, even if it restarts while being marked as handled", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs, clock, run } = fixture;
    bq.use(idempotent(Object.assign(new InMemoryStore(), { remember: () => clock.sleep(5_000) })));
    registerHandlers(fixture);
    await jobs.publish(JOB, {}, { ...RESTART, after });
    void jobs.result(ID).then(async () => {
      await clock.sleep(100);
      await jobs.publish(JOB, {}, DELAYED_RESTART);
    });
    await run(10_000);
    assert.equal(await stateOf(fixture), "waiting");

    // A record expires at its `dueAtMs`. The part's record must expire within the default
    // `keepMs` of an hour, while the restarted parent's record stays.
    const records = await fixture.store.list("jobs memory:", { max: 2 });
    assert.equal(records.filter(({ dueAtMs }) => dueAtMs <= clock.now() + HOUR).length, 1);
  }));
