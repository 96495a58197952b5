/**
 * Tests how a redrive or an edit changes the record of a failed job (`redriven_jobs.ts` in
 * `features/operations/changing/`), and how a search lists failed jobs (`job_search.ts`).
 *
 * @module
 * @level unit
 */

import { NonRetriableError } from "@bq/core";
import { planEdit, planRedrive, planRetryJobs, searchJobs } from "@bq/core/operations";
import { redrive } from "@bq/core/redrive";
import assert from "node:assert/strict";
import { test } from "../../fixtures/harness.ts";
import { type Fixture, HOUR, JOB, rejectAsStoreDown, withJobs } from "../jobs/fixture.ts";

const DLQ = "default.dlq";

async function work({ bq, clock }: Fixture, ms = 1_000): Promise<void> {
  const running = bq.run();
  await clock.advance(ms);
  await Promise.all([bq.stop(), running, clock.advance(100)]);
}

/** Fails the job `j` once. Returns the payloads of its later runs, which succeed. */
async function failJob(fixture: Fixture): Promise<unknown[]> {
  const runs: unknown[] = [];
  let isBroken = true;
  fixture.jobs.handle(JOB, (data) => {
    if (isBroken) throw new NonRetriableError("disk full");
    runs.push(data);
  });
  await fixture.jobs.publish(JOB, { n: 1 }, { messageId: "j" });
  await work(fixture);
  isBroken = false;
  return runs;
}

async function stateOf({ jobs }: Fixture): Promise<string | undefined> {
  return (await jobs.status("j"))?.state;
}

const PLANS = [
  { what: "a redrive", n: 1, plan: ({ bq }: Fixture) => planRedrive(bq, DLQ) },
  {
    what: "an edit",
    n: 2,
    plan: ({ bq }: Fixture) => planEdit(bq, DLQ, { change: () => ({ n: 2 }) }),
  },
];

for (const { what, n, plan } of PLANS) {
  test(`after ${what}, a job is waiting, and runs once although its id is published again`, () =>
    withJobs({}, async (fixture) => {
      const runs = await failJob(fixture);
      await (await plan(fixture)).apply();
      assert.equal(await stateOf(fixture), "waiting");

      await fixture.jobs.publish(JOB, { n: 3 }, { messageId: "j" });
      // A timer that was left behind would be sent after 30 s.
      await work(fixture, 60_000);
      assert.deepEqual(runs, [{ n }]);
      assert.equal(await stateOf(fixture), "done");
    }));
}

test("a redriven job takes the URN of its dead letter", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs } = fixture;
    const otherUrn = "urn:babel:users:import";
    jobs.handle(otherUrn, () => Promise.reject(new NonRetriableError("no file")));
    await failJob(fixture);
    await jobs.publish(otherUrn, {}, { messageId: "j" });
    await work(fixture);

    await (await planRedrive(bq, DLQ, { max: 1 })).apply();
    assert.deepEqual((await searchJobs(bq, "waiting")).jobs.map(({ urn }) => urn), [JOB]);
    await work(fixture);
    assert.equal(await stateOf(fixture), "done");
  }));

test("a job keeps its failure if the broker refuses the redriven message", () => {
  let isFull = false;
  return withJobs({}, async (fixture) => {
    const runs = await failJob(fixture);
    const failure = await fixture.jobs.status("j");
    isFull = true;
    assert.equal((await (await planRedrive(fixture.bq, DLQ)).apply()).failed, 1);
    isFull = false;
    await work(fixture, 60_000);
    assert.deepEqual(await fixture.jobs.status("j"), failure);
    assert.deepEqual(runs, []);
  }, (transport) => {
    const publish = transport.publish.bind(transport);
    const refusal = { status: "failed", error: new Error("the queue is full") } as const;
    transport.publish = (queue, messages, options) =>
      isFull ? Promise.resolve(messages.map(() => refusal)) : publish(queue, messages, options);
    return transport;
  });
});

test("a redrive whose confirmation is lost does not undo the job's run", () => {
  let afterPublish: (() => Promise<void>) | undefined;
  return withJobs({}, async (fixture) => {
    await failJob(fixture);
    afterPublish = () => work(fixture);
    assert.equal((await (await planRedrive(fixture.bq, DLQ)).apply()).failed, 1);
    assert.equal(await stateOf(fixture), "done");
  }, (transport) => {
    const publish = transport.publish.bind(transport);
    transport.publish = async (queue, messages, options) => {
      const outcomes = await publish(queue, messages, options);
      if (afterPublish === undefined) return outcomes;
      await afterPublish();
      return messages.map(() => ({ status: "failed", error: new Error("connection reset") }));
    };
    return transport;
  });
});

test("workers send the message of a redrive that hangs after it has made the job waiting", () => {
  let hang: PromiseWithResolvers<void> | undefined;
  const reached = Promise.withResolvers<void>();
  return withJobs({}, async (fixture) => {
    const runs = await failJob(fixture);
    const { resolve: release } = hang = Promise.withResolvers();
    const applying = (await planRedrive(fixture.bq, DLQ)).apply();
    await reached.promise;
    assert.equal(await stateOf(fixture), "waiting");

    await work(fixture, 60_000);
    release();
    await applying;
    assert.deepEqual(runs, [{ n: 1 }]);
    assert.equal(await stateOf(fixture), "done");
  }, (transport) => {
    const publish = transport.publish.bind(transport);
    transport.publish = async (queue, messages, options) => {
      if (hang === undefined) return await publish(queue, messages, options);
      const { promise } = hang;
      hang = undefined;
      reached.resolve();
      await promise;
      return messages.map(() => ({ status: "failed", error: new Error("connection reset") }));
    };
    return transport;
  });
});

test("a job stays failed if its dead letter is sent to another queue", () =>
  withJobs({}, async (fixture) => {
    await failJob(fixture);
    await (await planRedrive(fixture.bq, DLQ, { toQueue: "archive" })).apply();
    assert.equal(await stateOf(fixture), "failed");
  }));

test("a redrive sends a job although the companion refuses the write", () =>
  withJobs({}, async (fixture) => {
    await failJob(fixture);
    const plan = await planRedrive(fixture.bq, DLQ);
    fixture.fault = (method) => method === "swap" ? rejectAsStoreDown() : undefined;
    assert.deepEqual(await plan.apply(), { done: 1, total: 1, failed: 0, stopped: false });
    assert.equal((await fixture.bq.size()).ready, 1);
  }));

test("a retry of a failed job without a dead letter warns that its message may be queued", () =>
  withJobs({}, async (fixture) => {
    await failJob(fixture);
    await redrive(fixture.bq, DLQ);
    const { warnings } = await planRetryJobs(fixture.bq, { id: "j" });
    assert.match(warnings.join(), /may still be queued, and publishing the job again would run it/);
  }));

test("searches list jobs in order among failures that are kept for a week", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs, clock } = fixture;
    jobs.handle(
      JOB,
      ({ fails }) => fails ? Promise.reject(new NonRetriableError("no")) : undefined,
    );
    for (const day of [1, 2, 3]) {
      await clock.advance(24 * HOUR);
      await jobs.publish(JOB, { fails: true }, { messageId: `failed${day}` });
      await jobs.publish(JOB, {}, { messageId: `done${day}` });
      await jobs.publish(JOB, {}, { messageId: `waiting${day}`, queue: "unread" });
      await work(fixture);
    }
    const firstTwo = async (state: "failed" | "done" | "waiting"): Promise<string[]> =>
      (await searchJobs(bq, state, { max: 2 })).jobs.map(({ id }) => id);

    assert.deepEqual(await firstTwo("failed"), ["failed3", "failed2"]);
    assert.deepEqual(await firstTwo("done"), ["done3"]);
    assert.deepEqual(await firstTwo("waiting"), ["waiting1", "waiting2"]);
  }));
