/**
 * Tests that a tree of jobs lives while any of it is active (`features/jobs/renewals.ts`), and that
 * its parts then expire with their top (`features/jobs/part_expiry.ts`).
 *
 * Each part has a queue of its own, so a test decides when it runs. No worker reads the queue `lost`.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { DeferError, RetryAfterError } from "@bq/core";
import { type JobContext, Jobs } from "@bq/core/jobs";
import { planRetryJobs } from "@bq/core/operations";
import { text } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { type Fixture, HOUR, JOB, rejectAsStoreDown, withJobs } from "./fixture.ts";

const DAY = 24 * HOUR;
const TOP = "urn:babel:docs:archive";
const NESTED = "urn:babel:docs:document";

const partsOn = (...queues: string[]) => queues.map((queue) => ({ message: JOB, data: {}, queue }));

async function sumOfParts(_: unknown, ctx: JobContext): Promise<number> {
  return (await ctx.parts<number>()).reduce((sum, { result = 0 }) => sum + result, 0);
}

/** Lets a worker handle what is due in each queue, in turn. */
async function work({ bq, clock }: Fixture, ...queues: string[]): Promise<void> {
  for (const queue of queues) {
    await Promise.all([bq.consume({ queue, waitMs: 0 }), clock.advance(1_000)]);
  }
}

async function workAfter(fixture: Fixture, days: number, ...queues: string[]): Promise<void> {
  await fixture.clock.advance(days * DAY);
  await work(fixture, ...queues);
}

async function outcomeOf({ jobs }: Fixture, id: string): Promise<string> {
  const { state = "gone", result } = await jobs.status(id) ?? {};
  return state === "done" ? `done with ${result}` : state;
}

/** Returns the hours until a sweep may remove the last record, rounded up. */
async function hoursUntilEmpty({ store, clock }: Fixture): Promise<number> {
  const entries = await store.list("jobs memory:", { max: 100 });
  return Math.ceil(Math.max(0, ...entries.map(({ dueAtMs }) => dueAtMs - clock.now())) / HOUR);
}

/** Returns how often the clients read, write or postpone entries during `step`. */
async function countCalls({ calls }: Fixture, step: () => Promise<void>) {
  calls.length = 0;
  await step();
  const count = (method: string): number => calls.filter((name) => name === method).length;
  return { find: count("find"), swap: count("swap"), postpone: count("postpone") };
}

test("a parent whose parts end five days apart is done with all results after 20 days", () =>
  withJobs({}, async (fixture) => {
    fixture.jobs.handle(JOB, () => 1).handle(TOP, sumOfParts);
    const id = await fixture.jobs.publish(TOP, {}, { after: partsOn("a", "b", "c", "d", "e") });
    await work(fixture, "a");
    for (const queue of ["b", "c", "d", "e"]) await workAfter(fixture, 5, "default", queue);
    await work(fixture, "default");

    assert.equal(await outcomeOf(fixture, id), "done with 5");
    assert.equal(await hoursUntilEmpty(fixture), 1);
  }));

test("a parent gives up seven days after the last activity among its parts", () =>
  withJobs({}, async (fixture) => {
    fixture.jobs.handle(JOB, () => 1).handle(TOP, sumOfParts);
    const id = await fixture.jobs.publish(TOP, {}, { after: partsOn("a", "lost") });
    await workAfter(fixture, 4, "a");

    await workAfter(fixture, 6.9, "default");
    assert.equal(await outcomeOf(fixture, id), "waiting");
    await workAfter(fixture, 0.2, "default");
    assert.equal(await outcomeOf(fixture, id), "failed");
  }));

for (const days of [3, 7]) {
  test(`activity does not move a deadlineMs of ${days} days`, () =>
    withJobs({}, async (fixture) => {
      fixture.jobs.handle(JOB, () => 1).handle(TOP, sumOfParts);
      const options = { after: partsOn("a", "lost"), deadlineMs: days * DAY };
      const id = await fixture.jobs.publish(TOP, {}, options);
      await workAfter(fixture, 2, "a");
      await workAfter(fixture, days - 2, "default");
      assert.equal(await outcomeOf(fixture, id), "done with 1");
    }));
}

test("a nested parent outlasts its wait behind the parts of its sibling", () =>
  withJobs({}, async (fixture) => {
    const { jobs } = fixture;
    jobs.handle(JOB, () => 1).handle(TOP, sumOfParts);
    jobs.handle<{ queues: string[] }>(NESTED, sumOfParts, {
      after: ({ queues }) => partsOn(...queues),
    });
    const after = [["a", "b", "c"], ["d"]].map((queues) => ({ message: NESTED, data: { queues } }));
    const id = await jobs.publish(TOP, {}, { after });
    await work(fixture, "default");
    for (const queue of ["a", "b", "c", "d"]) await workAfter(fixture, 5, "default", queue);
    await work(fixture, "default", "default");
    assert.equal(await outcomeOf(fixture, id), "done with 4");
  }));

for (const error of [new DeferError(20 * DAY), new RetryAfterError(20 * DAY)]) {
  for (const urn of [TOP, JOB]) {
    const who = urn === TOP ? "parent" : "part";
    test(`results outlast a 20-day ${error.name} of a ${who}`, () =>
      withJobs({}, async (fixture) => {
        const { jobs, clock } = fixture;
        const approvedAtMs = clock.now() + 20 * DAY;
        const awaitApproval = (ctx: JobContext): void => {
          if (ctx.urn === urn && ctx.queue !== "a" && clock.now() < approvedAtMs) throw error;
        };
        jobs.handle(JOB, (_, ctx) => (awaitApproval(ctx), 1));
        jobs.handle(TOP, (data, ctx) => (awaitApproval(ctx), sumOfParts(data, ctx)));
        const id = await jobs.publish(TOP, {}, { after: partsOn("a", "b") });
        await work(fixture, "a", "b", "default");
        await workAfter(fixture, 20, "default", "b", "default");
        assert.equal(await outcomeOf(fixture, id), "done with 2");
      }));
  }
}

test("a top waits for a nested part that is created with a 20-day delay", () =>
  withJobs({}, async (fixture) => {
    const { jobs } = fixture;
    jobs.handle(JOB, () => 1).handle(TOP, sumOfParts).handle(NESTED, sumOfParts, {
      after: () => [{ message: JOB, data: {}, queue: "b", delayMs: 20 * DAY }],
    });
    const after = [...partsOn("a"), { message: NESTED, data: {} }];
    const id = await jobs.publish(TOP, {}, { after });
    await work(fixture, "a", "default");
    await workAfter(fixture, 20, "default", "b", "default", "default");
    assert.equal(await outcomeOf(fixture, id), "done with 2");
  }));

test("a retried parent waits for a part that had deferred for 20 days", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs, clock } = fixture;
    const approvedAtMs = clock.now() + 20 * DAY;
    jobs.handle(TOP, sumOfParts).handle(JOB, () => {
      if (clock.now() < approvedAtMs) throw new DeferError(20 * DAY);
      return 1;
    });
    const id = await jobs.publish(TOP, {}, { after: partsOn("a") });
    await work(fixture, "a");

    // The parent's timer becomes due at once, and the parent fails without its part.
    const [queue] = (await fixture.store.queues()).filter((name) => name.endsWith("default"));
    await fixture.store.postpone(await fixture.store.list(queue!, { max: 1 }), clock.now());
    const [entry] = await fixture.store.list(queue!, { max: 1 });
    const dueNow = text(entry!.data).replaceAll(/due_at":\d+/g, `due_at":${clock.now()}`);
    await fixture.store.put([{ ...entry!, data: new TextEncoder().encode(dueNow) }]);
    await work(fixture, "default");
    assert.equal(await outcomeOf(fixture, id), "failed");

    const plan = await planRetryJobs(bq, { id });
    await Promise.all([plan.apply(), clock.advance(1_000)]);
    await workAfter(fixture, 20, "default", "a", "default");
    assert.equal(await outcomeOf(fixture, id), "done with 1");
  }));

// A part's writes are: its own record, the other parts, the parent's renewal, and the count.
for (const failingSwap of [2, 3]) {
  test(`a renewal is repeated if write ${failingSwap} after the part's run fails`, () =>
    withJobs({}, async (fixture) => {
      fixture.jobs.handle(JOB, () => 1).handle(TOP, sumOfParts);
      const id = await fixture.jobs.publish(TOP, {}, { after: partsOn("a", "b") });
      await fixture.clock.advance(6 * DAY);
      let swaps = 0;
      fixture.fault = (method) =>
        method === "swap" && ++swaps === failingSwap ? rejectAsStoreDown() : undefined;
      const consuming = fixture.bq.consume({ queue: "a", waitMs: 0 });
      await Promise.all([consuming, fixture.clock.advance(20_000)]);

      await workAfter(fixture, 6, "default", "b", "default");
      assert.equal(await outcomeOf(fixture, id), "done with 2");
    }));
}

test("jobs under a day old make no store call for renewals or for the expiry of parts", () =>
  withJobs({}, async (fixture) => {
    const { jobs, clock } = fixture;
    jobs.handle(
      JOB,
      (_, { queue }) => queue === "defers" ? Promise.reject(new DeferError(1e5)) : 1,
    );
    jobs.handle(TOP, sumOfParts).handle(NESTED, sumOfParts, { after: () => partsOn("b", "lost") });
    const nested = { message: NESTED, data: {}, queue: "splits" };
    await jobs.publish(TOP, {}, { after: [...partsOn("a", "defers"), nested] });
    await jobs.publish(JOB, {}, { queue: "single" });
    await clock.advance(23 * HOUR);
    const callsOf = (queue: string) => countCalls(fixture, () => work(fixture, queue));

    // Each job reads and writes its own record. A part that ends does the same for its parent's.
    assert.deepEqual(await callsOf("single"), { find: 1, swap: 1, postpone: 0 });
    assert.deepEqual(await callsOf("a"), { find: 2, swap: 2, postpone: 0 });
    assert.deepEqual(await callsOf("defers"), { find: 1, swap: 0, postpone: 0 });
    assert.deepEqual(await callsOf("splits"), { find: 1, swap: 1, postpone: 0 });
    assert.deepEqual(await callsOf("b"), { find: 2, swap: 2, postpone: 0 });
  }));

test("a parent under a day old reads its parts once, and postpones them once", () =>
  withJobs({}, async (fixture) => {
    fixture.jobs.handle(JOB, () => 1).handle(TOP, sumOfParts);
    await fixture.jobs.publish(TOP, {}, { after: partsOn("a", "b") });
    await workAfter(fixture, 0.9, "a", "b");
    const calls = await countCalls(fixture, () => work(fixture, "default"));
    // The other read is for the parent's own record.
    assert.deepEqual(calls, { find: 2, swap: 1, postpone: 1 });
  }));

test("a slow parent reads its parts again before it postpones them", () =>
  withJobs({}, async (fixture) => {
    const { jobs, clock, calls } = fixture;
    jobs.handle(JOB, () => 1).handle(TOP, async () => {
      // The poll after 250 ms makes the read that preceded this handler stale.
      await clock.sleep(300);
      calls.length = 0;
    });
    await jobs.publish(TOP, {}, { after: partsOn("a", "b") });
    await work(fixture, "a", "b", "default");
    const recordCalls = calls.filter((name) => ["find", "swap", "postpone"].includes(name));
    assert.deepEqual(recordCalls, ["swap", "find", "postpone"]);
  }));

test("a parent that changes its parts' results in memory does not change the stored ones", () =>
  withJobs({}, async (fixture) => {
    // The parts are rewritten, because they must now outlast their usual seven days.
    const jobs = new Jobs(fixture.bq, { keepMs: 30 * DAY });
    jobs.handle(JOB, () => [1]).handle(TOP, async (_, ctx) => {
      for (const { result } of await ctx.parts()) (result as number[]).push(2);
    });
    const id = await jobs.publish(TOP, {}, { after: partsOn("a", "b") });
    await work(fixture, "a", "b", "default");
    assert.deepEqual((await jobs.parts(id)).map(({ result }) => result), [[1], [1]]);
  }));

test("after a renewal, the other parts make no further call for a day", () =>
  withJobs({}, async (fixture) => {
    fixture.jobs.handle(JOB, () => 1);
    await fixture.jobs.publish(TOP, {}, { after: partsOn("a", "b", "lost") });
    await workAfter(fixture, 3, "a");
    const calls = await countCalls(fixture, () => workAfter(fixture, 0.9, "b"));
    assert.deepEqual(calls, { find: 2, swap: 2, postpone: 0 });
  }));

test("the parts of a parent that is kept for 30 days are readable on day 29", () =>
  withJobs({}, async (fixture) => {
    const jobs = new Jobs(fixture.bq, { keepMs: 30 * DAY });
    jobs.handle(JOB, () => 1).handle(TOP, sumOfParts);
    const id = await jobs.publish(TOP, {}, { after: partsOn("a", "b") });
    await work(fixture, "a", "b", "default");
    await fixture.clock.advance(29 * DAY);
    assert.deepEqual((await jobs.parts(id)).map(({ result }) => result), [1, 1]);
  }));

for (const { top, lateMs } of [{ top: "done", lateMs: 60_000 }, { top: "gone", lateMs: 2 * DAY }]) {
  test(`nested parts that end when their top is ${top} expire within keepMs`, () =>
    withJobs({}, async (fixture) => {
      const { jobs, clock } = fixture;
      jobs.handle(JOB, () => 1).handle(TOP, sumOfParts);
      jobs.handle(NESTED, sumOfParts, { after: () => partsOn("a", "b") });
      const after = [{ message: NESTED, data: {} }, ...partsOn("c")];
      const id = await jobs.publish(TOP, {}, { after, deadlineMs: HOUR });
      await work(fixture, "default", "a");
      await clock.advance(HOUR);
      await work(fixture, "default");
      assert.equal(await outcomeOf(fixture, id), "done with 0");

      await clock.advance(lateMs);
      await work(fixture, "b", "c", "default");
      assert.equal(await hoursUntilEmpty(fixture), 1);
    }));
}

test("a late part of a failed parent is kept for the parent's retry", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs, clock } = fixture;
    jobs.handle(JOB, () => 1).handle(TOP, sumOfParts);
    const id = await jobs.publish(TOP, {}, { after: partsOn("a") });
    await workAfter(fixture, 7, "default", "a");
    assert.equal(await outcomeOf(fixture, id), "failed");

    await workAfter(fixture, 2, "default");
    const plan = await planRetryJobs(bq, { id });
    await Promise.all([plan.apply(), clock.advance(1_000)]);
    await work(fixture, "default");
    assert.equal(await outcomeOf(fixture, id), "done with 1");
  }));
