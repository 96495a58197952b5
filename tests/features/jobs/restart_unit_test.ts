/**
 * Tests which messages run when a job starts again after a cancel or a failure
 * (`features/jobs/cancelling.ts` and `job_worker.ts`).
 *
 * A job is _restarted_ by publishing its id again. A _parent_ is a job that waits for other jobs,
 * its _parts_. Meanwhile its message is a _timer_ in the companion, which an operator can send
 * early. A _mark_ is the idempotency plugin's record that a message was handled.
 *
 * @module
 * @level unit
 */

import { BabelQueue, memory, NonRetriableError } from "@bq/core";
import { defineCompanion } from "@bq/core/companion";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import { Jobs } from "@bq/core/jobs";
import { planSendTimers } from "@bq/core/operations";
import { redrive } from "@bq/core/redrive";
import { drain } from "@bq/core/testing";
import assert from "node:assert/strict";
import { test } from "../../fixtures/harness.ts";
import { type Fixture, HOUR, JOB, rejectAsStoreDown, withJobs } from "./fixture.ts";

const PART = "urn:babel:photos:resize";
const SAME_ID = { messageId: "export-7" };

const fail = (): never => {
  throw new NonRetriableError("the disk is full");
};

/** Cancels through a separate companion, so that the worker is not notified of the write. */
async function cancelFromOtherProcess({ store, clock }: Fixture, clockAheadMs = 0): Promise<void> {
  const bq = new BabelQueue(memory(), {
    companion: defineCompanion(store),
    clock: { ...clock, now: () => clock.now() + clockAheadMs },
  });
  await new Jobs(bq).cancel(SAME_ID.messageId);
  await bq.close();
}

test("inside a middleware, a cancelled job with no result gets no mark, so its restart runs", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs, clock, run } = fixture;
    bq.use({ name: "tracing", handle: (_, next) => next() }).use(idempotent(new InMemoryStore()));
    const ran: unknown[] = [];
    jobs.handle(JOB, async ({ n }) => {
      ran.push(n);
      if (ran.length === 1) await cancelFromOtherProcess(fixture);
    });
    await jobs.publish(JOB, { n: 1 }, SAME_ID);
    await run(1_000);
    await jobs.publish(JOB, { n: 2 }, SAME_ID);
    await clock.advance(1_000);
    assert.deepEqual(ran, [1, 2]);
  }));

test("the mark is written without delay if the store is down during the check for a cancel", () =>
  withJobs({}, async (fixture) => {
    const marks = new InMemoryStore();
    fixture.bq.use({ name: "tracing", handle: (_, next) => next() }).use(idempotent(marks));
    fixture.jobs.handle(JOB, () => {
      fixture.fault = rejectAsStoreDown;
    });
    await fixture.jobs.publish(JOB, {}, SAME_ID);
    await fixture.run(100);
    assert.equal(await marks.seen(SAME_ID.messageId), true);
  }));

for (
  const { when, cancelsEach } of [
    { when: "after the last", cancelsEach: false },
    { when: "after each", cancelsEach: true },
  ]
) {
  test(`a cancel ${when} of three messages with one id drops them all, but not a newer message`, () =>
    withJobs({}, async ({ bq, jobs, clock, run }) => {
      const ran: unknown[] = [];
      jobs.handle(JOB, ({ n }) => void ran.push(n));
      for (const n of [1, 2, 3]) {
        // The third message is delayed, so that it arrives after the correction.
        await bq.publish(JOB, { n }, { ...SAME_ID, delayMs: n === 3 ? 5_000 : 0 });
        await clock.advance(1_000);
        if (n === 3 || cancelsEach) await jobs.cancel(SAME_ID.messageId);
      }
      await bq.publish(JOB, { n: "correction" }, SAME_ID);
      await run(10_000);
      assert.deepEqual(ran, ["correction"]);
    }));
}

test("a restart replaces a cancelled message, even if the canceller's clock is an hour ahead", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs, clock, run } = fixture;
    const ran: unknown[] = [];
    jobs.handle(JOB, ({ n }) => void ran.push(n));
    await bq.publish(JOB, { n: 1 }, SAME_ID);
    await clock.advance(1_000);
    await cancelFromOtherProcess(fixture, HOUR);
    await jobs.publish(JOB, { n: 2 }, SAME_ID);
    await run(1_000);
    assert.deepEqual(ran, [2]);
  }));

for (
  const { what, redrivesPart } of [
    { what: "has failed", redrivesPart: false },
    { what: "was redriven", redrivesPart: true },
  ]
) {
  test(`with allowFailedParts, a parent runs if its timer is sent early, after a part ${what}`, () =>
    withJobs({}, async ({ bq, jobs, clock, run }) => {
      jobs.handle(PART, fail).handle(JOB, () => "report", { allowFailedParts: true });
      // No worker reads the second part's queue, so the parent keeps waiting.
      const after = ["default", "unread"].map((queue) => ({ message: PART, data: {}, queue }));
      const id = await jobs.publish(JOB, {}, { after });
      await run(1_000);
      if (redrivesPart) {
        await Promise.all([redrive(bq, "default.dlq"), clock.advance(1_000)]);
      }
      const [timer] = await Array.fromAsync(bq.peek("default"));
      await bq.publishRaw("default", timer!.body);
      await clock.advance(1_000);
      assert.equal((await jobs.status(id))?.result, "report");
    }));
}

/**
 * Lets a parent fail, restarts it with a part that takes 20 s, and redrives its dead letter. The
 * parent now has two messages. Asserts that neither runs in the first 5 s.
 *
 * @returns A list to which each later run of the parent adds the state of its part.
 */
async function restartAndRedrive(
  { bq, jobs, clock, run }: Fixture,
  deadlineMs: number,
): Promise<string[]> {
  const partStates: string[] = [];
  let isFixed = false;
  jobs.handle(PART, () => clock.sleep(isFixed ? 20_000 : 0));
  jobs.handle(JOB, async (_, ctx) => {
    if (!isFixed) fail();
    partStates.push((await ctx.parts())[0]!.state);
  });
  const options = { ...SAME_ID, deadlineMs, after: [{ message: PART, data: {} }] };
  await jobs.publish(JOB, {}, options);
  await run(2_000);
  isFixed = true;
  await jobs.publish(JOB, {}, options);
  await Promise.all([redrive(bq, "default.dlq"), clock.advance(5_000)]);
  assert.deepEqual(partStates, []);
  return partStates;
}

test("a parent that is restarted and also redriven waits for its new parts", () =>
  withJobs({ concurrency: 4 }, async (fixture) => {
    const partStates = await restartAndRedrive(fixture, HOUR);
    await fixture.clock.advance(30_000);
    assert.deepEqual(partStates, ["done", "done"]);
  }));

test("a parent that is restarted and also redriven runs at its deadline", () =>
  withJobs({ concurrency: 4 }, async (fixture) => {
    const partStates = await restartAndRedrive(fixture, 8_000);
    await fixture.clock.advance(12_000);
    assert.deepEqual(partStates, ["running", "running"]);
  }));

test("a parent that is restarted and also redriven runs when its timer is sent early", () =>
  withJobs({ concurrency: 4 }, async (fixture) => {
    const partStates = await restartAndRedrive(fixture, HOUR);
    await (await planSendTimers(fixture.bq, "default", { where: "id:export-7" })).apply();
    await fixture.clock.advance(12_000);
    assert.deepEqual(partStates, ["running", "running"]);
  }));

test("drain() runs a redriven parent of a failed part, without the clock advancing", () =>
  withJobs({}, async ({ bq, jobs }) => {
    let runs = 0;
    jobs.handle(PART, fail).handle(JOB, () => {
      runs++;
      return runs === 1 ? fail() : "zip";
    }, { allowFailedParts: true });
    const id = await jobs.publish(JOB, {}, { after: [{ message: PART, data: {} }] });

    // At first both jobs fail. After the redrive, only the part fails.
    await assert.rejects(drain(bq), AggregateError);
    await redrive(bq, "default.dlq");
    await assert.rejects(drain(bq), NonRetriableError);
    assert.equal((await jobs.status(id))?.result, "zip");
  }));
