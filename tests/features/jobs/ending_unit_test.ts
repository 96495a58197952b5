/**
 * A job has failed when this library ends its message, in whichever way.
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

const PLAIN = "urn:babel:users:mail";

const fail = (): never => {
  throw new Error("the disk is full");
};

async function stateOf({ jobs }: Fixture, id: string): Promise<string | undefined> {
  return (await jobs.status(id))?.state;
}

/** Replaces methods of the subscriptions of a client. */
function alter(bq: BabelQueue, change: (inner: Subscription) => Partial<Subscription>): void {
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

/** Lets each delivery arrive with these fields. */
function arrives(bq: BabelQueue, fields: Partial<Delivery>): void {
  alter(bq, (inner) => ({
    receive: async (max, waitMs) =>
      (await inner.receive(max, waitMs)).map((delivery) => Object.assign(delivery, fields)),
  }));
}

const WAYS: readonly {
  readonly way: string;
  readonly options?: BabelQueueOptions;
  prepare?(fixture: Fixture): unknown;
  readonly error: RegExp;
}[] = [
  { way: "the dead letter of an unknown URN", error: /handler/ },
  { way: "onUnknownUrn: dead_letter", options: { onUnknownUrn: "dead_letter" }, error: /handler/ },
  { way: "onUnknownUrn: delete", options: { onUnknownUrn: "delete" }, error: /handler/ },
  { way: "the drop of an unknown URN", options: { deadLetter: false }, error: /handler/ },
  {
    way: "the last attempt of bq.handle",
    prepare: ({ bq }) => bq.handle(JOB, fail, { onFinalFailure() {} }),
    error: /the disk is full/,
  },
  {
    way: "the last attempt of handleBatch",
    prepare: ({ bq }) => bq.handleBatch(JOB, fail),
    error: /the disk is full/,
  },
  {
    way: "a body that the worker refuses",
    prepare: ({ bq }) => arrives(bq, { undecodable: true }),
    error: /Cannot read the message/,
  },
  {
    way: "another schema version",
    prepare: ({ bq }) => arrives(bq, { schemaVersion: "2" }),
    error: /unsupported schema version/,
  },
  {
    way: "a verdict of crashes that leaves the hook out",
    prepare({ bq, jobs }): void {
      jobs.handle(JOB, () => {});
      arrives(bq, { crashes: 9 });
    },
    error: /never settled/,
  },
  {
    way: "a retry whose copy is too large",
    prepare({ bq, jobs }): void {
      jobs.handle(JOB, fail);
      const error = new SettleWriteError("the copy is too large", { tooLarge: true });
      alter(bq, (inner) => ({
        settle: (batch) =>
          batch.map((one) =>
            one.settlement.kind === "retry" ? Promise.reject(error) : inner.settle([one])[0]!
          ),
      }));
    },
    error: /too large/,
  },
];

for (const { way, options, prepare, error } of WAYS) {
  test(`a job has failed after ${way}`, () =>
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

test("a job has failed when its timer is parked", () =>
  withJobs({}, async (fixture) => {
    const id = await fixture.jobs.publish(JOB, {}, { messageId: "export-7", delayMs: 1_000 });
    const error = new SettleWriteError("the body is too large", { tooLarge: true });
    fixture.bq.transport.publish = (_, messages) =>
      Promise.resolve(messages.map(() => ({ status: "failed", error })));
    await fixture.run(2_000);
    assert.equal((await fixture.jobs.status(id))?.error?.message, error.message);
    assert.equal(await stateOf(fixture, id), "failed");
  }));

test("a parent starts when its part has no handler, and that id can be published again", () =>
  withJobs({}, async (fixture) => {
    const { jobs, clock } = fixture;
    jobs.handle(PLAIN, async (_, ctx) => (await ctx.parts()).map(({ state }) => state));
    const parent = await jobs.publish(PLAIN, {}, { after: [{ message: JOB, data: {} }] });
    await jobs.publish(JOB, {}, { messageId: "export-7" });
    await fixture.run(60_000);
    assert.deepEqual((await jobs.status(parent))?.result, ["failed"]);
    jobs.handle(JOB, () => {});
    await jobs.publish(JOB, {}, { messageId: "export-7" });
    await clock.advance(1_000);
    assert.equal(await stateOf(fixture, "export-7"), "done");
  }));

test("a dead letter on another queue leaves the job of its id alone", () =>
  withJobs({}, async (fixture) => {
    const id = await fixture.jobs.publish(JOB, {}, { queue: "exports" });
    await fixture.bq.publish(JOB, {}, { messageId: id });
    await fixture.run(60_000);
    assert.equal(fixture.seen.of("deadLettered").length, 1);
    assert.equal(await stateOf(fixture, id), "waiting");
  }));

test("a job that its hook publishes anew is not ended by the old dead letter", () =>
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

test("a plain message that succeeds or is retried reads no record", () =>
  withJobs({}, async (fixture) => {
    fixture.bq.handle(PLAIN, (_, { attempt }) => void (attempt === 1 && fail()));
    await fixture.bq.publish(PLAIN, {});
    await fixture.run(60_000);
    assert.equal(fixture.seen.of("handled").length, 1);
    assert(!fixture.calls.includes("find"));
  }));

test("the job has failed before its message is settled", () =>
  withJobs({ maxAttempts: 1 }, async (fixture) => {
    const id = await fixture.jobs.publish(JOB, {});
    let hadWritten: boolean | undefined;
    alter(fixture.bq, (inner) => ({
      settle(batch) {
        hadWritten = fixture.calls.includes("swap");
        return inner.settle(batch);
      },
    }));
    fixture.calls.length = 0;
    await fixture.run(100);
    assert.deepEqual({ hadWritten, state: await stateOf(fixture, id) }, {
      hadWritten: true,
      state: "failed",
    });
  }));

for (
  const { how, fault, withinMs } of [
    { how: "refuses", fault: rejectAsStoreDown, withinMs: 10 },
    { how: "is silent", fault: () => new Promise<never>(() => {}), withinMs: 1_010 },
  ]
) {
  test(`dead letters go on while the companion ${how}, and their job fails when it is back`, () =>
    withJobs({ maxAttempts: 1 }, async (fixture) => {
      const { bq, jobs, clock, seen } = fixture;
      await fixture.run(10);
      bq.pause();
      const id = await jobs.publish(JOB, {});
      for (let n = 0; n < 20; n++) await bq.publish(PLAIN, {});
      fixture.fault = fault;
      bq.resume();
      await clock.advance(withinMs);
      assert.equal(seen.of("deadLettered").length, 21);
      await clock.advance(20_000);
      fixture.fault = undefined;
      await clock.advance(10_000);
      assert.equal(await stateOf(fixture, id), "failed");
    }));
}

/** Publishes jobs, and returns their messages as a sender would push them. */
async function pushed({ bq, jobs }: Fixture, attempt: number, ...durationsMs: number[]) {
  const ids: string[] = [];
  for (const ms of durationsMs) ids.push(await jobs.publish(JOB, { ms }));
  const messages: PushedMessage[] = [];
  for await (const { body } of bq.peek()) messages.push({ body, attempt });
  return { ids, messages };
}

for (
  const { title, attempt, durationsMs, hookMs, expected } of [
    {
      title: "a last attempt fails",
      attempt: 2,
      durationsMs: [100, 60_000],
      hookMs: 500,
      expected: { results: ["done", "deadLettered"], state: "failed", hooks: 1 },
    },
    {
      title: "an earlier attempt is retried",
      attempt: 1,
      durationsMs: [60_000],
      hookMs: 0,
      expected: { results: ["retry"], state: "waiting", hooks: 0 },
    },
    {
      title: "a last attempt that had little of it is retried",
      attempt: 2,
      durationsMs: [6_000, 6_000],
      hookMs: 0,
      expected: { results: ["done", "retry"], state: "waiting", hooks: 0 },
    },
    {
      title: "a hook that is too slow leaves the message to the sender",
      attempt: 2,
      durationsMs: [60_000],
      hookMs: 5_000,
      expected: { results: ["retry"], state: "failed", hooks: 0 },
    },
  ]
) {
  test(`when the time of pushed messages is up, ${title}`, () =>
    withJobs({ maxAttempts: 2, concurrency: 1 }, async (fixture) => {
      const { bq, jobs, clock } = fixture;
      let hooks = 0;
      const work = async (ms: number, { signal }: HandlerContext): Promise<void> => {
        await clock.sleep(ms, signal);
        signal.throwIfAborted();
      };
      jobs.handle(JOB, ({ ms }, ctx) => work(ms as number, ctx), {
        onFinalFailure: (_, ctx) => work(hookMs, ctx).then(() => hooks++),
      });
      const { ids, messages } = await pushed(fixture, attempt, ...durationsMs);
      const receiving = receiveMessages(bq, messages, { timeoutMs: 10_000 });
      await clock.advance(10_000);
      const results = (await receiving).map(({ status }) => status);
      assert.deepEqual({ results, state: await stateOf(fixture, ids.at(-1)!), hooks }, expected);
    }));
}

test("a pushed job without a handler has failed when the sender gets its answer", () =>
  withJobs({ maxAttempts: 1, deadLetter: false }, async (fixture) => {
    const { ids, messages } = await pushed(fixture, 1, 0);
    const [result] = await receiveMessages(fixture.bq, messages);
    assert.deepEqual({ status: result!.status, state: await stateOf(fixture, ids[0]!) }, {
      status: "rejected",
      state: "failed",
    });
  }));

for (
  const [onUnknownUrn, state] of [["delete", "waiting"], ["dead_letter", "failed"], [
    "fail",
    "failed",
  ]] as const
) {
  test(`where groups share a topic, onUnknownUrn: ${onUnknownUrn} leaves a job ${state}`, () =>
    withJobs({ onUnknownUrn, deadLetter: false, maxAttempts: 1 }, async (fixture) => {
      fixture.jobs.handle(PLAIN, () => {});
      const id = await fixture.jobs.publish(JOB, {});
      await fixture.run(1_000);
      const { ready } = await fixture.bq.size();
      assert.deepEqual({ ready, state: await stateOf(fixture, id) }, { ready: 0, state });
    }, (inner) => ({ ...inner, forCompanion: { ...inner.forCompanion, copyFor: () => "mail" } })));
}

test("the worker's keepFailedMs keeps only failed jobs, however they have ended", () =>
  withJobs({ maxAttempts: 1 }, async (fixture) => {
    const { bq, jobs, clock } = fixture;
    const { bq: worker } = fixture.client();
    new Jobs(worker, { keepFailedMs: 7 * 24 * HOUR }).handle(JOB, ({ fails }) => fails && fail());
    const done = await jobs.publish(JOB, {});
    const failed = await jobs.publish(JOB, { fails: true });
    await jobs.publish(PLAIN, {});
    void worker.run();
    await clock.advance(1_000);
    await Promise.all([worker.close(), clock.advance(64 * HOUR)]);
    assert.equal(await stateOf(fixture, done), undefined);
    assert.equal((await planRetryJobs(bq, { queue: "default" })).count, 2);
    await clock.advance(5 * 24 * HOUR);
    assert.equal(await stateOf(fixture, failed), undefined);
  }));

for (const stack of [false, true]) {
  test(`with stack: ${stack}, the tools get ${stack ? "the" : "no"} cause, and a status none`, () =>
    withJobs({ maxAttempts: 1, deadLetter: { stack } }, async ({ bq, jobs, run }) => {
      const cause = new Error("no answer from pg://app:hunter2@db", { cause: "ETIMEDOUT" });
      jobs.handle(JOB, () => Promise.reject(new Error("the export failed", { cause })));
      const id = await jobs.publish(JOB, {});
      await run(5_000);
      const text = "Error: no answer from pg://***@db; ETIMEDOUT";
      assert.deepEqual({
        job: (await findJob(bq, id))!.cause === text,
        workers: JSON.stringify(await workers(bq)).includes(text),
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
