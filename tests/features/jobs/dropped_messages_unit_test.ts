/**
 * Tests that a job becomes `failed` whenever the library dead-letters or drops its message, even
 * outside the job's handler (`features/jobs/ending.ts` and `message_ends.ts`), and what is kept of
 * the failure.
 *
 * A job's state is stored as a _record_ in the companion. A _plain_ message is not a job, and a
 * _pushed_ message is one that a sender delivers to a webhook. In a test that registers no handler
 * for a job, the job's URN is unknown to the worker.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import type { BabelQueue, BabelQueueOptions, HandlerContext } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { findJob, planRetryJobs, workers } from "@bq/core/operations";
import { type Delivery, SettleWriteError, type Subscription } from "@bq/core/transport";
import { type PushedMessage, receiveMessages } from "@bq/core/webhook";
import { test } from "../../fixtures/harness.ts";
import { type Fixture, HOUR, JOB, rejectAsStoreDown, withJobs } from "./fixture.ts";

const MAIL = "urn:babel:users:mail";

const fail = (): never => {
  throw new Error("the disk is full");
};

async function stateOf({ jobs }: Fixture, id: string): Promise<string | undefined> {
  return (await jobs.status(id))?.state;
}

/** Overrides methods on each of a client's subscriptions. */
function overrideSubscriptions(
  bq: BabelQueue,
  change: (inner: Subscription) => Partial<Subscription>,
): void {
  bq.use({
    name: "alter",
    subscription: (inner) => ({
      maxConcurrentReceives: 1,
      receive: (max, waitMs) => inner.receive(max, waitMs),
      settle: (batch) => inner.settle(batch),
      close: (options) => inner.close(options),
      ...change(inner),
    }),
  });
}

/** Sets the given fields on every delivery that a client receives. */
function overrideDeliveries(bq: BabelQueue, fields: Partial<Delivery>): void {
  overrideSubscriptions(bq, (inner) => ({
    receive: async (max, waitMs) =>
      (await inner.receive(max, waitMs)).map((delivery) => Object.assign(delivery, fields)),
  }));
}

const FAILURES: readonly {
  readonly situation: string;
  readonly options?: BabelQueueOptions;
  prepare?(fixture: Fixture): unknown;
  readonly error: RegExp;
}[] = [
  { situation: "its URN is unknown, and its message is dead-lettered", error: /handler/ },
  {
    situation: "its URN is unknown, with onUnknownUrn: dead_letter",
    options: { onUnknownUrn: "dead_letter" },
    error: /handler/,
  },
  {
    situation: "its URN is unknown, with onUnknownUrn: delete",
    options: { onUnknownUrn: "delete" },
    error: /handler/,
  },
  {
    situation: "its URN is unknown, and its message is dropped",
    options: { deadLetter: false },
    error: /handler/,
  },
  {
    situation: "its handler comes from bq.handle()",
    prepare: ({ bq }) => bq.handle(JOB, () => {}, { onFinalFailure() {} }),
    error: /jobs\.handle\(\)/,
  },
  {
    situation: "its handler comes from bq.handleBatch()",
    prepare: ({ bq }) => bq.handleBatch(JOB, () => {}),
    error: /jobs\.handle\(\)/,
  },
  {
    situation: "its body cannot be decoded",
    prepare: ({ bq }) => overrideDeliveries(bq, { undecodable: true }),
    error: /Cannot read the message/,
  },
  {
    situation: "its schema version is unsupported",
    prepare: ({ bq }) => overrideDeliveries(bq, { schemaVersion: "2" }),
    error: /unsupported schema version/,
  },
  {
    situation: "its message has crashed workers so often that even onFinalFailure is skipped",
    prepare({ bq, jobs }): void {
      jobs.handle(JOB, () => {});
      overrideDeliveries(bq, { crashes: 9 });
    },
    error: /never settled/,
  },
  {
    situation: "the copy for its retry is too large for the broker",
    prepare({ bq, jobs }): void {
      jobs.handle(JOB, fail);
      const error = new SettleWriteError("the copy is too large", { tooLarge: true });
      overrideSubscriptions(bq, (inner) => ({
        settle: (batch) =>
          batch.map((entry) =>
            entry.settlement.kind === "retry" ? Promise.reject(error) : inner.settle([entry])[0]!
          ),
      }));
    },
    error: /too large/,
  },
];

for (const { situation, options, prepare, error } of FAILURES) {
  test(`a job fails when ${situation}`, () =>
    withJobs({ ...options }, async (fixture) => {
      prepare?.(fixture);
      const id = await fixture.jobs.publish(JOB, {});
      await fixture.run(60_000);
      const status = await fixture.jobs.status(id);
      assert.equal(status?.state, "failed");
      assert.match(status.error!.message, error);
      assert.equal((await fixture.bq.size()).ready, 0);
    }));
}

test("a delayed job fails when its timer is parked because the broker rejects the message", () =>
  withJobs({}, async (fixture) => {
    const id = await fixture.jobs.publish(JOB, {}, { messageId: "export-7", delayMs: 1_000 });
    const error = new SettleWriteError("the body is too large", { tooLarge: true });
    fixture.bq.transport.publish = (_, messages) =>
      Promise.resolve(messages.map(() => ({ status: "failed", error })));
    await fixture.run(2_000);
    assert.equal((await fixture.jobs.status(id))?.error?.message, error.message);
    assert.equal(await stateOf(fixture, id), "failed");
  }));

test("a job without a handler fails, so its parent fails and its id can be published again", () =>
  withJobs({}, async (fixture) => {
    const { jobs, clock } = fixture;
    jobs.handle(MAIL, () => {});
    const parent = await jobs.publish(MAIL, {}, { after: [{ message: JOB, data: {} }] });
    await jobs.publish(JOB, {}, { messageId: "export-7" });
    await fixture.run(60_000);
    assert.match((await jobs.status(parent))!.error!.message, /its part '.+' has failed/);

    // "export-7" has failed too, so publishing it again restarts it.
    jobs.handle(JOB, () => {});
    await jobs.publish(JOB, {}, { messageId: "export-7" });
    await clock.advance(1_000);
    assert.equal(await stateOf(fixture, "export-7"), "done");
  }));

test("a job keeps waiting when a message with its id is dead-lettered on another queue", () =>
  withJobs({}, async (fixture) => {
    const id = await fixture.jobs.publish(JOB, {}, { queue: "exports" });
    await fixture.bq.publish(JOB, {}, { messageId: id });
    await fixture.run(60_000);
    assert.equal(fixture.seen.of("deadLettered").length, 1);
    assert.equal(await stateOf(fixture, id), "waiting");
  }));

test("a job that onFinalFailure publishes again is not failed by the old message's dead letter", () =>
  withJobs({ maxAttempts: 1 }, async (fixture) => {
    const { jobs } = fixture;
    jobs.handle(JOB, fail, {
      onFinalFailure: (_, { messageId }) => jobs.publish(JOB, {}, { messageId, delayMs: 60_000 }),
    });
    const id = await jobs.publish(JOB, {});
    await fixture.run(1_000);
    assert.equal(fixture.seen.of("deadLettered").length, 1);
    assert.equal(await stateOf(fixture, id), "waiting");
  }));

test("of the plain messages that succeed or are retried, only the first reads a record", () =>
  withJobs({}, async (fixture) => {
    fixture.bq.handle(MAIL, (_, { attempt }) => {
      if (attempt === 1) fail();
    });
    for (let n = 0; n < 3; n++) await fixture.bq.publish(MAIL, {});
    await fixture.run(60_000);
    assert.equal(fixture.seen.of("handled").length, 3);
    assert.deepEqual(fixture.calls.filter((method) => method === "find"), ["find"]);
  }));

test("a job's failure is stored before its message is settled", () =>
  withJobs({ maxAttempts: 1 }, async (fixture) => {
    const id = await fixture.jobs.publish(JOB, {});
    let wasStoredBeforeSettle: boolean | undefined;
    overrideSubscriptions(fixture.bq, (inner) => ({
      settle(batch) {
        wasStoredBeforeSettle = fixture.calls.includes("swap");
        return inner.settle(batch);
      },
    }));
    fixture.calls.length = 0;
    await fixture.run(100);
    assert.equal(wasStoredBeforeSettle, true);
    assert.equal(await stateOf(fixture, id), "failed");
  }));

for (
  const { how, fault, withinMs } of [
    { how: "rejects calls", fault: rejectAsStoreDown, withinMs: 10 },
    // The worker waits 1 s for the store (`WRITE_WAIT_MS`), but only once for all the messages.
    { how: "does not respond", fault: () => new Promise<never>(() => {}), withinMs: 1_010 },
  ]
) {
  test(`messages are still dead-lettered while the companion ${how}, and the job fails once it recovers`, () =>
    withJobs({ maxAttempts: 1 }, async (fixture) => {
      const { bq, jobs, clock, seen } = fixture;
      await fixture.run(10);
      bq.pause();
      const id = await jobs.publish(JOB, {});
      for (let n = 0; n < 20; n++) await bq.publish(MAIL, {});

      // Neither the job nor the 20 plain messages have a handler.
      fixture.fault = fault;
      bq.resume();
      await clock.advance(withinMs);
      assert.equal(seen.of("deadLettered").length, 1 + 20);

      await clock.advance(20_000);
      fixture.fault = undefined;
      await clock.advance(10_000);
      assert.equal(await stateOf(fixture, id), "failed");
    }));
}

/** Publishes jobs, and returns their messages as a sender would push them. */
async function publishForPush(
  { bq, jobs }: Fixture,
  { attempt, durationsMs }: { attempt: number; durationsMs: number[] },
) {
  const ids: string[] = [];
  for (const ms of durationsMs) ids.push(await jobs.publish(JOB, { ms }));
  const messages: PushedMessage[] = [];
  for await (const { body } of bq.peek()) messages.push({ body, attempt });
  return { ids, messages };
}

// With a timeout of 10 s, handlers are aborted at 9 s. A last attempt (here, attempt 2) then fails
// if it has had half of the time. The jobs run one at a time, and `state` is the last job's state.
for (
  const { title, attempt, durationsMs, hookMs, expected } of [
    {
      title: "a last attempt that had most of the time fails its job",
      attempt: 2,
      durationsMs: [100, 60_000],
      hookMs: 500,
      expected: { results: ["done", "rejected"], state: "failed", finishedHooks: 1 },
    },
    {
      title: "a job with attempts left is retried",
      attempt: 1,
      durationsMs: [60_000],
      hookMs: 0,
      expected: { results: ["retry"], state: "waiting", finishedHooks: 0 },
    },
    {
      title: "a last attempt that had less than half of the time is retried",
      attempt: 2,
      durationsMs: [6_000, 6_000],
      hookMs: 0,
      expected: { results: ["done", "retry"], state: "waiting", finishedHooks: 0 },
    },
    {
      title: "a job whose onFinalFailure is too slow fails, but the sender is asked to retry",
      attempt: 2,
      durationsMs: [60_000],
      hookMs: 5_000,
      expected: { results: ["retry"], state: "failed", finishedHooks: 0 },
    },
  ]
) {
  test(`when receiveMessages() times out, ${title}`, () =>
    withJobs({ maxAttempts: 2, concurrency: 1 }, async (fixture) => {
      const { bq, jobs, clock } = fixture;
      let finishedHooks = 0;
      const work = async (ms: number, { signal }: HandlerContext): Promise<void> => {
        await clock.sleep(ms, signal);
        signal.throwIfAborted();
      };
      jobs.handle(JOB, ({ ms }, ctx) => work(ms as number, ctx), {
        onFinalFailure: (_, ctx) => work(hookMs, ctx).then(() => finishedHooks++),
      });
      const { ids, messages } = await publishForPush(fixture, { attempt, durationsMs });
      const receiving = receiveMessages(bq, messages, { timeoutMs: 10_000 });
      await clock.advance(10_000);
      const results = (await receiving).map(({ status }) => status);
      assert.deepEqual(
        { results, state: await stateOf(fixture, ids.at(-1)!), finishedHooks },
        expected,
      );
    }));
}

test("a pushed job without a handler has failed by the time receiveMessages() returns", () =>
  withJobs({ maxAttempts: 1, deadLetter: false }, async (fixture) => {
    const { ids, messages } = await publishForPush(fixture, { attempt: 1, durationsMs: [0] });
    const [result] = await receiveMessages(fixture.bq, messages);
    assert.equal(result!.status, "rejected");
    assert.equal(await stateOf(fixture, ids[0]!), "failed");
  }));

// A transport with `copyFor`, such as Kafka, lets several consumer groups read one message. If one
// group deletes the message for its unknown URN, another group may still run the job.
for (
  const { onUnknownUrn, state } of [
    { onUnknownUrn: "delete", state: "waiting" },
    { onUnknownUrn: "dead_letter", state: "failed" },
    { onUnknownUrn: "fail", state: "failed" },
  ] as const
) {
  test(`when consumer groups share a topic, onUnknownUrn: ${onUnknownUrn} leaves a job ${state}`, () =>
    withJobs({ onUnknownUrn, deadLetter: false, maxAttempts: 1 }, async (fixture) => {
      fixture.jobs.handle(MAIL, () => {});
      const id = await fixture.jobs.publish(JOB, {});
      await fixture.run(1_000);
      const { ready } = await fixture.bq.size();
      assert.equal(ready, 0);
      assert.equal(await stateOf(fixture, id), state);
    }, (inner) => ({ ...inner, forCompanion: { ...inner.forCompanion, copyFor: () => "mail" } })));
}

test("the worker's keepFailedMs applies to jobs that fail in or outside a handler, but not to done jobs", () =>
  withJobs({ maxAttempts: 1 }, async (fixture) => {
    const { bq, jobs, clock } = fixture;
    const { bq: worker } = fixture.client();
    new Jobs(worker, { keepFailedMs: 7 * 24 * HOUR }).handle(JOB, ({ fails }) => fails && fail());
    const done = await jobs.publish(JOB, {});
    const failed = await jobs.publish(JOB, { fails: true });
    // This job fails too, because it has no handler.
    await jobs.publish(MAIL, {});
    void worker.run();
    await clock.advance(1_000);

    // 64 hours is past the default `keepMs` of one hour, but within `keepFailedMs`.
    await Promise.all([worker.close(), clock.advance(64 * HOUR)]);
    assert.equal(await stateOf(fixture, done), undefined);
    assert.equal((await planRetryJobs(bq, { queue: "default" })).count, 2);

    // Five more days exceed the seven days of `keepFailedMs`.
    await clock.advance(5 * 24 * HOUR);
    assert.equal(await stateOf(fixture, failed), undefined);
  }));

for (const stack of [false, true]) {
  const verb = stack ? "show" : "omit";
  test(`with stack: ${stack}, findJob() and workers() ${verb} an error's cause, and status() omits it`, () =>
    withJobs({ maxAttempts: 1, deadLetter: { stack } }, async ({ bq, jobs, run }) => {
      const cause = new Error("no answer from pg://app:hunter2@db", { cause: "ETIMEDOUT" });
      jobs.handle(JOB, () => Promise.reject(new Error("the export failed", { cause })));
      const id = await jobs.publish(JOB, {});
      await run(5_000);
      const redactedCause = "Error: no answer from pg://***@db; ETIMEDOUT";
      assert.deepEqual({
        job: (await findJob(bq, id))!.cause === redactedCause,
        workers: JSON.stringify(await workers(bq)).includes(redactedCause),
        status: JSON.stringify(await jobs.status(id)).includes("no answer"),
      }, { job: stack, workers: stack, status: false });
    }));
}

test("without keepFailedMs, a failed job is kept for keepMs", () =>
  withJobs({ maxAttempts: 1 }, async (fixture) => {
    const { jobs, clock } = fixture;
    const { bq: worker } = fixture.client();
    new Jobs(worker, { keepMs: 5 * HOUR }).handle(JOB, fail);
    const id = await jobs.publish(JOB, {});
    void worker.run();
    await clock.advance(1_000);
    await Promise.all([worker.close(), clock.advance(4 * HOUR)]);
    assert.equal(await stateOf(fixture, id), "failed");
    await clock.advance(2 * HOUR);
    assert.equal(await stateOf(fixture, id), undefined);
  }));
