/**
 * Tests the other messages that have the id of a _split_ job, whose worker has created its parts
 * (`features/jobs/split_messages.ts`).
 *
 * A _duplicate_ has the consumer and creation time of the message that was split. A _new message_
 * has only the same consumer. In memory, each queue is a consumer.
 *
 * @module
 * @level unit
 * @portable long
 */

import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import { planRetryJobs } from "@bq/core/operations";
import { redrive } from "@bq/core/redrive";
import assert from "node:assert/strict";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import {
  bodiesOf,
  countMessages,
  DOCUMENT,
  handleDocuments,
  PAGE,
  pagesOf,
  work,
} from "./documents.ts";
import { type Fixture, withJobs } from "./fixture.ts";

const ID = "report";

/** Publishes an ordinary message with the job's id, as an outbox does. */
function publishMessage({ bq }: Fixture, pages: number): Promise<string> {
  return bq.publish(DOCUMENT, { pages }, { messageId: ID });
}

/** Publishes the job, and returns a function that sends the same bytes again. */
async function publishJob(
  { bq, jobs }: Fixture,
  pages: number,
): Promise<(queue?: string) => Promise<unknown>> {
  await jobs.publish(DOCUMENT, { pages }, { messageId: ID });
  const [body] = await bodiesOf(bq, "default");
  return (queue = "default") => bq.publishRaw(queue, bytes(body!));
}

test("a duplicate is acknowledged without running, both while the job waits and after it is done", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs } = fixture;
    const { runs } = handleDocuments(jobs);
    const sendDuplicate = await publishJob(fixture, 2);
    await work(fixture, ["default"]);
    await sendDuplicate();
    await work(fixture, ["default"]);
    assert.equal((await jobs.status(ID))?.state, "waiting");

    await work(fixture);
    await sendDuplicate();
    await work(fixture);
    assert.deepEqual((await jobs.status(ID))?.result, [1, 2]);
    assert.deepEqual(runs, { splits: 1, pages: 2, joins: 1 });
    assert.deepEqual(await countMessages(bq), { queued: 0, dead: 0 });
  }));

test("of five duplicates that call after() concurrently, only one list of parts runs", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs, clock } = fixture;
    const { runs } = handleDocuments(jobs, {
      async after() {
        const part = { message: PAGE, data: { page: runs.splits } };
        await clock.sleep(500);
        return [part, part];
      },
    });
    const sendDuplicate = await publishJob(fixture, 2);
    for (let n = 0; n < 4; n++) await sendDuplicate();
    await work(fixture);
    assert.deepEqual(runs, { splits: 5, pages: 2, joins: 1 });
    assert.equal(new Set((await jobs.status(ID))?.result as number[]).size, 1);
    assert.deepEqual(await countMessages(bq), { queued: 0, dead: 0 });
  }));

test("a duplicate whose after() fails permanently does not fail a job that has split meanwhile", () =>
  withJobs({ maxAttempts: 1 }, async (fixture) => {
    const { jobs, clock } = fixture;
    const { runs } = handleDocuments(jobs, {
      async after() {
        const isDuplicate = runs.splits === 2;
        await clock.sleep(isDuplicate ? 1_000 : 500);
        if (isDuplicate) throw new Error("the file is locked");
        return pagesOf(2);
      },
    });
    await (await publishJob(fixture, 2))();
    await work(fixture, ["default"]);
    assert.equal((await jobs.status(ID))?.state, "waiting");

    await work(fixture);
    assert.deepEqual((await jobs.status(ID))?.result, [1, 2]);
  }));

test("a new message is deferred 30 s at a time until the job has ended, and then restarts it", () =>
  withJobs({ maxAttempts: 1 }, async (fixture) => {
    const { bq, jobs, seen } = fixture;
    const { runs } = handleDocuments(jobs);
    await publishMessage(fixture, 1);
    await work(fixture, ["default"]);
    await publishMessage(fixture, 2);
    // The new message arrives at 0 s, 30 s and 60 s.
    await work(fixture, ["default"], 70_000);
    assert.equal(seen.of("deferred").length, 3);
    assert.equal(runs.splits, 1);

    await work(fixture);
    assert.deepEqual((await jobs.status(ID))?.result, [1]);

    await work(fixture, undefined, 30_000);
    assert.deepEqual((await jobs.status(ID))?.result, [1, 2]);
    assert.deepEqual(runs, { splits: 2, pages: 1 + 2, joins: 2 });
    assert.deepEqual(await countMessages(bq), { queued: 0, dead: 0 });
  }));

test("a new message restarts a failed job with new parts", () =>
  withJobs({}, async (fixture) => {
    const documents = handleDocuments(fixture.jobs);
    documents.smudgedPage = 3;
    await publishMessage(fixture, 3);
    await work(fixture);
    assert.equal((await fixture.jobs.status(ID))?.state, "failed");

    await publishMessage(fixture, 2);
    await work(fixture);
    assert.deepEqual((await fixture.jobs.status(ID))?.result, [1, 2]);
  }));

test("a redriven parent does not fail the job that has taken its id and has not split yet", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs } = fixture;
    handleDocuments(jobs).smudgedPage = 3;
    await jobs.publish(DOCUMENT, { pages: 3 }, { messageId: ID });
    await work(fixture);
    await jobs.publish(DOCUMENT, { pages: 2 }, { messageId: ID, delayMs: 60_000 });
    await redrive(bq, "default.dlq");
    await work(fixture);
    assert.equal((await jobs.status(ID))?.state, "waiting");
    assert.equal((await bq.size("default.dlq")).ready, 1);

    await work(fixture, ["default", "pages"], 60_000);
    assert.deepEqual((await jobs.status(ID))?.result, [1, 2]);
  }));

test("a new message that the idempotent plugin skips leaves the done job's result", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs } = fixture;
    bq.use(idempotent(new InMemoryStore()));
    const { runs } = handleDocuments(jobs);
    for (const pages of [1, 2]) {
      await publishMessage(fixture, pages);
      await work(fixture);
    }
    assert.deepEqual((await jobs.status(ID))?.result, [1]);
    assert.deepEqual(runs, { splits: 1, pages: 1, joins: 1 });
    assert.deepEqual(await countMessages(bq), { queued: 0, dead: 0 });
  }));

test("a new message gets its own parts after an operator has retried the job", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs } = fixture;
    const documents = handleDocuments(jobs);
    documents.smudgedPage = 1;
    await publishMessage(fixture, 1);
    await work(fixture);
    documents.smudgedPage = undefined;
    await (await planRetryJobs(bq, { id: ID })).apply();
    await work(fixture);
    assert.deepEqual((await jobs.status(ID))?.result, [1]);

    await publishMessage(fixture, 2);
    await work(fixture);
    assert.deepEqual((await jobs.status(ID))?.result, [1, 2]);
  }));

for (const outcome of ["returns", "throws"]) {
  test(`another consumer's plain handler that ${outcome} does not change the split job`, () =>
    withJobs({ maxAttempts: 1 }, async (fixture) => {
      const { jobs, clock } = fixture;
      handleDocuments(jobs);
      const audit = fixture.client();
      let audits = 0;
      audit.jobs.handle(DOCUMENT, async (_, ctx) => {
        audits++;
        await ctx.progress("auditing");
        if (outcome === "throws") throw new Error("the audit log is full");
        return "audited";
      });
      const sendTo = await publishJob(fixture, 2);
      await work(fixture, ["default"]);
      const waitingStatus = await jobs.status(ID);
      await sendTo("audit");
      await work({ bq: audit.bq, clock }, ["audit"]);
      assert.equal(audits, 1);
      assert.deepEqual(await jobs.status(ID), waitingStatus);

      await work(fixture);
      assert.deepEqual((await jobs.status(ID))?.result, [1, 2]);
    }));
}

test("another consumer's handler with after() is refused, and does not change the split job", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs } = fixture;
    const { runs } = handleDocuments(jobs);
    const sendTo = await publishJob(fixture, 2);
    await work(fixture, ["default"]);
    await sendTo("thumbnails");
    await work(fixture, ["thumbnails"]);
    const [deadLetter] = await bodiesOf(bq, "thumbnails.dlq");
    assert.match(JSON.parse(deadLetter!).dead_letter.error, /consumer/);
    assert.equal((await jobs.status(ID))?.state, "waiting");

    await work(fixture);
    assert.deepEqual((await jobs.status(ID))?.result, [1, 2]);
    assert.deepEqual(runs, { splits: 1, pages: 2, joins: 1 });
  }));
