/**
 * Which messages run after a cancel, a redrive, or an operator's order.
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
const ID = { messageId: "export-7" };

const fail = (): never => {
  throw new NonRetriableError("the disk is full");
};

/** Cancels as another process does, of whose writes the worker hears nothing. */
async function cancelElsewhere({ store, clock }: Fixture, aheadMs = 0): Promise<void> {
  const bq = new BabelQueue(memory(), {
    companion: defineCompanion(store),
    clock: { ...clock, now: () => clock.now() + aheadMs },
  });
  await new Jobs(bq).cancel(ID.messageId);
  await bq.close();
}

test("a cancelled job without a result leaves no mark under a middleware, and runs anew", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs, clock, run } = fixture;
    bq.use({ name: "tracing", handle: (_, next) => next() }).use(idempotent(new InMemoryStore()));
    const ran: unknown[] = [];
    jobs.handle(JOB, async ({ n }) => {
      if (ran.push(n) === 1) await cancelElsewhere(fixture);
    });
    await jobs.publish(JOB, { n: 1 }, ID);
    await run(1_000);
    await jobs.publish(JOB, { n: 2 }, ID);
    await clock.advance(1_000);
    assert.deepEqual(ran, [1, 2]);
  }));

test("a failed look for a cancel does not postpone the mark", () =>
  withJobs({}, async (fixture) => {
    const marks = new InMemoryStore();
    fixture.bq.use({ name: "tracing", handle: (_, next) => next() }).use(idempotent(marks));
    fixture.jobs.handle(JOB, () => void (fixture.fault = rejectAsStoreDown));
    await fixture.jobs.publish(JOB, {}, ID);
    await fixture.run(100);
    assert.equal(await marks.seen(ID.messageId), true);
  }));

for (const cancels of ["once", "after each"]) {
  test(`of messages that are cancelled ${cancels}, only the correction runs`, () =>
    withJobs({}, async ({ bq, jobs, clock, run }) => {
      const ran: unknown[] = [];
      jobs.handle(JOB, ({ n }) => void ran.push(n));
      for (const n of [1, 2, 3]) {
        // The third arrives behind the correction.
        await bq.publish(JOB, { n }, { ...ID, delayMs: n === 3 ? 5_000 : 0 });
        await clock.advance(1_000);
        if (n === 3 || cancels === "after each") await jobs.cancel(ID.messageId);
      }
      await bq.publish(JOB, { n: "correction" }, ID);
      await run(10_000);
      assert.deepEqual(ran, ["correction"]);
    }));
}

test("a job that starts anew runs in place of a cancelled message, whatever the clock of the cancel", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs, clock, run } = fixture;
    const ran: unknown[] = [];
    jobs.handle(JOB, ({ n }) => void ran.push(n));
    await bq.publish(JOB, { n: 1 }, ID);
    await clock.advance(1_000);
    await cancelElsewhere(fixture, HOUR);
    await jobs.publish(JOB, { n: 2 }, ID);
    await run(1_000);
    assert.deepEqual(ran, [2]);
  }));

for (const part of ["has failed", "was redriven"]) {
  test(`a parent whose timer is sent now runs, after a part ${part}`, () =>
    withJobs({}, async ({ bq, jobs, clock, run }) => {
      jobs.handle(PART, fail).handle(JOB, () => "report");
      const after = ["default", "unread"].map((queue) => ({ message: PART, data: {}, queue }));
      const id = await jobs.publish(JOB, {}, { after });
      await run(1_000);
      if (part === "was redriven") {
        await Promise.all([redrive(bq, "default.dlq"), clock.advance(1_000)]);
      }
      const [timer] = await Array.fromAsync(bq.peek("default"));
      await bq.publishRaw("default", timer!.body);
      await clock.advance(1_000);
      assert.equal((await jobs.status(id))?.result, "report");
    }));
}

/** Lets a parent fail, starts it anew with a part that takes 20 s, and redrives it. Returns what each run saw. */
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
  const options = { ...ID, deadlineMs, after: [{ message: PART, data: {} }] };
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

test("a parent that is restarted and also redriven runs when its timer is sent now", () =>
  withJobs({ concurrency: 4 }, async (fixture) => {
    const partStates = await restartAndRedrive(fixture, HOUR);
    await (await planSendTimers(fixture.bq, "default")).apply();
    await fixture.clock.advance(12_000);
    assert.deepEqual(partStates, ["running", "running"]);
  }));

test("drain() runs a redriven parent of a failed part, on a clock that stands still", () =>
  withJobs({}, async ({ bq, jobs }) => {
    let runs = 0;
    jobs.handle(PART, fail).handle(JOB, () => ++runs === 1 ? fail() : "zip");
    const id = await jobs.publish(JOB, {}, { after: [{ message: PART, data: {} }] });
    await assert.rejects(drain(bq), AggregateError);
    await redrive(bq, "default.dlq");
    await assert.rejects(drain(bq), NonRetriableError);
    assert.equal((await jobs.status(id))?.result, "zip");
  }));
