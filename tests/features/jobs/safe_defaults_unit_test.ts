/**
 * Tests the rules that keep a job's outcome right without any option: the queue of a part, plain
 * handlers, old failures, missing results, cancels of unused ids, and ids that two URNs share.
 *
 * A _part_ is a job that another job, its _parent_, waits for. A _plain_ handler is one from
 * `bq.handle`, which does not track jobs.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { defineMessage, NonRetriableError } from "@bq/core";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import { type JobContext, Jobs } from "@bq/core/jobs";
import { planRedrive } from "@bq/core/operations";
import { z } from "zod";
import { test } from "../../fixtures/harness.ts";
import { bodiesOf, DOCUMENT, PAGE, work } from "./documents.ts";
import { type Fixture, HOUR, JOB, withJobs } from "./fixture.ts";

const DAY = 24 * HOUR;
const ID = "export-7";

function failForGood(): never {
  throw new NonRetriableError("closed");
}

const resultsOfParts = async (_: unknown, ctx: JobContext) =>
  (await ctx.parts()).map(({ result }) => result);

for (const source of ["published", "created"]) {
  test(`${source} parts go to their own queue, their definition's, or else their parent's`, () =>
    withJobs({}, async (fixture) => {
      const Scan = defineMessage(JOB, z.object({}), { queue: "scans" });
      const parts = [
        { message: PAGE, data: {}, queue: "pages" },
        { message: Scan, data: {} },
        { message: PAGE, data: {} },
      ];
      const { jobs } = fixture;
      jobs.handle(PAGE, (_, ctx) => ctx.queue).handle(Scan, (_, ctx) => ctx.queue);
      jobs.handle(DOCUMENT, resultsOfParts, { after: () => parts });
      const after = source === "published" ? { after: parts } : {};
      const id = await jobs.publish(DOCUMENT, {}, { queue: "paid", ...after });

      await work(fixture, ["paid", "pages", "scans"]);

      assert.deepEqual((await jobs.status(id))?.result, ["pages", "scans", "paid"]);
    }));
}

test("parts inherit the queue that their parent's definition names", () =>
  withJobs({}, async ({ bq, jobs }) => {
    const Document = defineMessage(DOCUMENT, z.object({}), { queue: "paid" });
    await jobs.publish(Document, {}, { after: [{ message: PAGE, data: {} }] });
    assert.equal((await bodiesOf(bq, "paid")).filter((body) => body.includes(PAGE)).length, 1);
  }));

test("a part that its parent's worker does not handle keeps the default queue", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs } = fixture;
    jobs.handle(DOCUMENT, resultsOfParts, { after: () => [{ message: PAGE, data: {} }] });
    await jobs.publish(DOCUMENT, {}, { queue: "paid" });
    await work(fixture, ["paid"]);
    assert.match((await bodiesOf(bq, "default")).join(), new RegExp(PAGE));
    assert.deepEqual(await bodiesOf(bq, "paid.dlq"), []);
  }));

test("a part that its publisher handles only on the default queue keeps that queue", () =>
  withJobs({}, async ({ bq, jobs }) => {
    jobs.handle(PAGE, () => {}, { queue: "default" });
    await jobs.publish(DOCUMENT, {}, { queue: "paid", after: [{ message: PAGE, data: {} }] });
    assert.match((await bodiesOf(bq, "default")).join(), new RegExp(PAGE));
  }));

test("a plain handler never runs a job, and the job runs once a worker tracks it", () =>
  withJobs({ retry: { baseMs: HOUR, jitter: "none" } }, async (fixture) => {
    let plainRuns = 0;
    fixture.bq.handle(JOB, () => void plainRuns++);
    const ids = [await fixture.jobs.publish(JOB, {}), await fixture.jobs.publish(JOB, {})];
    await work(fixture, ["default"]);
    assert.equal(plainRuns, 0);

    const upgraded = fixture.client();
    upgraded.jobs.handle(JOB, () => "tracked");
    await work({ ...upgraded, clock: fixture.clock }, ["default"], HOUR);
    for (const id of ids) assert.equal((await fixture.jobs.status(id))?.result, "tracked");
  }));

test("a plain handler runs a job's copy on another queue", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs } = fixture;
    let plainRuns = 0;
    bq.handle(JOB, () => void plainRuns++);
    const id = await jobs.publish(JOB, {});
    for await (const { body } of bq.peek("default")) await bq.publishRaw("audit", body);
    await work(fixture, ["audit"]);
    assert.equal(plainRuns, 1);
    assert.equal((await jobs.status(id))?.state, "waiting");
  }));

test("a plain handler waits one second for a store that hangs, and only once", () =>
  withJobs({}, async (fixture) => {
    let plainRuns = 0;
    fixture.bq.handle(JOB, () => void plainRuns++);
    for (let n = 0; n < 3; n++) await fixture.bq.publish(JOB, {});
    fixture.fault = (method) => method === "find" ? new Promise(() => {}) : undefined;
    await fixture.run(999);
    assert.equal(plainRuns, 0);
    await fixture.clock.advance(1);
    assert.equal(plainRuns, 3);
  }));

/** Fails the job `ID` with default options, and stops the worker. Later runs return "done". */
async function failOnce(fixture: Fixture, restart: true | "finished" = true): Promise<void> {
  fixture.jobs.handle(JOB, ({ fails }) => fails ? failForGood() : "done");
  await fixture.jobs.publish(JOB, { fails: true }, { messageId: ID, restart });
  await work(fixture);
}

test("a failed job is kept for seven days by default", () =>
  withJobs({}, async (fixture) => {
    await failOnce(fixture);
    await fixture.clock.advance(7 * DAY - HOUR);
    assert.equal((await fixture.jobs.status(ID))?.state, "failed");
    await fixture.clock.advance(HOUR);
    assert.equal(await fixture.jobs.status(ID), undefined);
  }));

for (
  const { age, ageMs, state } of [
    { age: "half an hour", ageMs: HOUR / 2, state: "failed" },
    { age: "an hour", ageMs: HOUR, state: "waiting" },
  ]
) {
  test(`a publish with restart: false leaves a job ${state} ${age} after its failure`, () =>
    withJobs({}, async (fixture) => {
      await failOnce(fixture);
      await fixture.clock.advance(ageMs);
      await fixture.jobs.publish(JOB, {}, { messageId: ID, restart: false });
      assert.equal((await fixture.jobs.status(ID))?.state, state);
    }));
}

test("a chosen keepFailedMs holds a failed job's id for all that time", () =>
  withJobs({}, async (fixture) => {
    const jobs = new Jobs(fixture.bq, { keepFailedMs: 2 * DAY });
    await failOnce({ ...fixture, jobs });
    await fixture.clock.advance(DAY);
    await jobs.publish(JOB, {}, { messageId: ID, restart: false });
    assert.equal((await jobs.status(ID))?.state, "failed");
  }));

for (const restart of [true, "finished"] as const) {
  test(`ifUnknown: "wait" skips yesterday's failure of a job with restart: ${restart}`, () =>
    withJobs({}, async (fixture) => {
      await failOnce(fixture, restart);
      await fixture.clock.advance(DAY);
      await fixture.bq.publish(JOB, {}, { messageId: ID });
      const [result] = await Promise.all([
        fixture.jobs.result(ID, { ifUnknown: "wait" }),
        work(fixture),
      ]);
      assert.equal(result, "done");
    }));
}

test("cancel() stops a message that reuses the id of yesterday's failure", () =>
  withJobs({}, async (fixture) => {
    await failOnce(fixture);
    await fixture.clock.advance(DAY);
    await fixture.bq.publish(JOB, {}, { messageId: ID });
    await fixture.jobs.cancel(ID);
    await work(fixture);
    assert.equal((await fixture.jobs.status(ID))?.state, "cancelled");
  }));

for (
  const { what, results, lines, error } of [
    { what: "is not JSON", results: [1, NaN], lines: ["a", "b"], error: /could not be stored/ },
    {
      what: "is too large",
      results: [1, "x".repeat(2 ** 21)],
      lines: ["a", "b"],
      error: /could not be stored/,
    },
    { what: "was skipped as a duplicate", results: [1, 2], lines: ["a", "a"], error: /skipped/ },
  ]
) {
  const publishOrder = async (fixture: Fixture, join: (ctx: JobContext) => unknown) => {
    const { bq, jobs } = fixture;
    bq.use(idempotent(new InMemoryStore(), {
      key: ({ data, messageId }) => (data as { line?: string }).line ?? messageId,
    }));
    jobs.handle(PAGE, ({ index }) => results[Number(index)]);
    jobs.handle(DOCUMENT, (_, ctx) => join(ctx));
    const after = lines.map((line, index) => ({ message: PAGE, data: { line, index } }));
    const id = await jobs.publish(DOCUMENT, {}, { after });
    await fixture.run(5_000);
    return (await jobs.status(id))!;
  };

  test(`a parent fails if it reads a part's result that ${what}`, () =>
    withJobs({}, async (fixture) => {
      const status = await publishOrder(fixture, (ctx) => resultsOfParts(undefined, ctx));
      assert.equal(status.state, "failed");
      assert.equal(status.attempt, 1);
      assert.match(status.error!.message, error);
    }));

  test(`a parent can count and copy its parts, although a result ${what}`, () =>
    withJobs({}, async (fixture) => {
      const status = await publishOrder(
        fixture,
        async (ctx) => JSON.parse(JSON.stringify(await ctx.parts())).length,
      );
      assert.equal(status.result, 2);
    }));
}

test("a parent reads undefined for a part that ran and returned nothing", () =>
  withJobs({}, async ({ jobs, run }) => {
    jobs.handle(PAGE, () => {});
    jobs.handle(DOCUMENT, async (_, ctx) => (await ctx.parts())[0]!.result === undefined);
    const id = await jobs.publish(DOCUMENT, {}, { after: [{ message: PAGE, data: {} }] });
    await run(5_000);
    assert.equal(await jobs.result(id), true);
  }));

test("a parent reads undefined for a part that a middleware has filtered out", () =>
  withJobs({}, async ({ bq, jobs, run }) => {
    bq.use(idempotent(new InMemoryStore()));
    bq.use(async (ctx, next) => {
      if (ctx.headers["x-app"] !== "load-test") await next();
    });
    jobs.handle(PAGE, () => "read").handle(DOCUMENT, resultsOfParts);
    const page = { message: PAGE, data: {} };
    const after = [page, { ...page, headers: { "x-app": "load-test" } }];
    const id = await jobs.publish(DOCUMENT, {}, { after });
    await run(5_000);
    assert.deepEqual(await jobs.result(id), ["read", null]);
  }));

test("a message that is published after its id was cancelled is dead-lettered, and can be redriven", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs, clock } = fixture;
    let runs = 0;
    jobs.handle(JOB, () => ++runs);
    await jobs.cancel(ID);
    await clock.advance(DAY);
    await bq.publish(JOB, {}, { messageId: ID });
    await work(fixture);
    assert.equal(runs, 0);
    assert.match((await bodiesOf(bq, "default.dlq")).join(), /cancelled before this message/);

    await (await planRedrive(bq, "default.dlq")).apply();
    await work(fixture);
    assert.equal(await jobs.result(ID), 1);
  }));

test("a message of another URN runs, but does not end the waiting job that has its id", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs } = fixture;
    let pageRuns = 0;
    jobs.handle(JOB, () => "own result").handle(PAGE, () => `page ${++pageRuns}`);
    await jobs.publish(JOB, {}, { messageId: ID, queue: "exports" });
    await bq.publish(PAGE, {}, { messageId: ID });
    await work(fixture);
    assert.equal(pageRuns, 1);
    assert.equal((await jobs.status(ID))?.state, "waiting");

    await work(fixture, ["exports"]);
    assert.equal(await jobs.result(ID), "own result");
  }));

for (
  const { outcome, handler } of [
    { outcome: "done", handler: () => {} },
    { outcome: "failed", handler: failForGood },
  ]
) {
  test(`a slow message of another URN does not change a job that is ${outcome} meanwhile`, () =>
    withJobs({}, async (fixture) => {
      const { bq, jobs, clock } = fixture;
      jobs.handle(JOB, handler).handle(PAGE, () => clock.sleep(3_000).then(() => "other result"));
      await jobs.publish(JOB, {}, { messageId: ID, delayMs: 1_000 });
      await bq.publish(PAGE, {}, { messageId: ID });
      await work(fixture);
      const { state, result } = (await jobs.status(ID))!;
      assert.deepEqual({ state, result }, { state: outcome, result: undefined });
    }));
}

test("a message of another URN revives a failed job, and ends it", () =>
  withJobs({}, async (fixture) => {
    await failOnce(fixture);
    fixture.jobs.handle(PAGE, () => fixture.clock.sleep(1_000).then(() => "corrected"));
    await fixture.bq.publish(PAGE, {}, { messageId: ID });
    await work(fixture);
    assert.equal(await fixture.jobs.result(ID), "corrected");
  }));

test("splits of more than 1,000 parts take turns, and a small split does not wait for them", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs, clock } = fixture;
    const preparing: unknown[] = [];
    const firstMayContinue = Promise.withResolvers<void>();
    bq.use({
      name: "watch",
      async publish({ urn, data }, next) {
        const { name, page } = data as { name: string; page: number };
        if (urn === PAGE && page === 0) preparing.push(name);
        if (urn === PAGE && name === "first") await firstMayContinue.promise;
        return await next();
      },
    });
    jobs.handle(DOCUMENT, () => {}, {
      after: ({ name, pages }) =>
        Array.from(
          { length: Number(pages) },
          (_, page) => ({ message: PAGE, data: { name, page }, queue: "unserved" }),
        ),
    });
    for (const [name, pages] of [["first", 1_001], ["second", 1_001], ["small", 1_000]]) {
      await jobs.publish(DOCUMENT, { name, pages });
    }
    void bq.run({ concurrency: 3 });
    await clock.advance(1_000);
    assert.deepEqual(preparing.toSorted(), ["first", "small"]);

    firstMayContinue.resolve();
    await clock.advance(1_000);
    assert.deepEqual(preparing.toSorted(), ["first", "second", "small"]);
  }));
