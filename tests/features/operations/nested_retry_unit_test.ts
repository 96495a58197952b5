/**
 * Tests `planRetryJobs` on jobs whose parts were created by a worker, and have parts of their own
 * (`features/operations/changing/retry_*.ts`). `books.ts` explains the jobs and their names.
 *
 * @module
 * @level unit
 */

import { planDrop, planRedrive, planRetryJobs, planSendTimers } from "@bq/core/operations";
import assert from "node:assert/strict";
import { bytes, text } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { HOUR, rejectAsStoreDown, withJobs } from "../jobs/fixture.ts";
import { BOOK, Books, bookTest } from "./books.ts";

const DAY = 24 * HOUR;
const FAILED_JOBS = ["b.0.1", "b.0", "b"];

for (const options of [{ id: "b" }, { where: "data.name=b" }, { urn: "*", max: 1 }]) {
  bookTest(
    `a retry of ${JSON.stringify(options)} completes the book with the parts that it has`,
    async (books) => {
      await books.failBook();
      const plan = await books.planRetry(options);
      assert.doesNotMatch(plan.warnings.join(), /parent|fail again/);
      assert.equal((await plan.apply()).done, 3);

      // Neither parent may run, or fail, while the page waits.
      await books.work(["default"]);
      assert.equal(await books.stateOf("b.0"), "waiting");
      assert.equal(await books.stateOf("b"), "waiting");

      await books.work();
      assert.deepEqual(books.succeeded, FAILED_JOBS);
      assert.deepEqual(books.split, []);
      assert.deepEqual(await books.deadLetters(), []);
    },
  );
}

bookTest("with countParts, a retry takes a parent only after all jobs below it", async (books) => {
  await books.failBook();
  await (await books.planRetry({ urn: "*", max: 2, countParts: true })).apply();
  assert.deepEqual(await books.deadLetters(), ["b"]);
});

test("repeating a nested retry completes it, whichever store call it failed at", async () => {
  let wasInterrupted = true;
  let allowedCalls = 0;
  for (; wasInterrupted; allowedCalls++) {
    await withJobs({}, async (fixture) => {
      const books = new Books(fixture);
      await books.failBook();
      const plan = await books.planRetry({ id: "b" });
      let remainingCalls = allowedCalls;
      fixture.fault = () => remainingCalls-- > 0 ? undefined : rejectAsStoreDown();
      wasInterrupted = (await plan.apply()).error !== undefined;
      fixture.fault = undefined;
      await books.work();
      await (await books.planRetry({ id: "b" })).apply();
      // A message that the first retry stored, but did not send, is due after 30 s.
      await fixture.clock.advance(30_000);
      await books.work();
      const deadLetters = await books.deadLetters();
      assert.deepEqual({ allowedCalls, succeeded: books.succeeded, deadLetters }, {
        allowedCalls,
        succeeded: FAILED_JOBS,
        deadLetters: [],
      });
    });
  }
  assert.ok(allowedCalls > 10, `the test covered only ${allowedCalls} rounds`);
});

bookTest("a retried book's id can be used for a new job with new parts", async (books, { bq }) => {
  await books.failBook();
  await (await books.planRetry({ id: "b" })).apply();
  await books.work();
  await bq.publish(BOOK, { name: "c" }, { messageId: "b" });
  await books.work();
  assert.deepEqual(books.split.toSorted(), ["c", "c.0", "c.1"]);
  assert.equal(books.succeeded.at(-1), "c");
});

for (const options of [{ id: "b" }, { urn: "*" }]) {
  bookTest(
    `a retry of ${JSON.stringify(options)} from a dead letter without the seed creates new parts`,
    async (books, { bq }) => {
      await books.failBook();
      const drop = await planDrop(bq, "default.dlq", { where: "id:b" });
      await drop.apply();
      const original = JSON.parse(text(drop.sample[0]!.body));
      delete original.meta.bq_parts;
      await bq.publishRaw("default.dlq", bytes(JSON.stringify(original)));

      assert.equal((await (await books.planRetry(options)).apply()).done, 1);
      await books.work();
      assert.deepEqual(books.split.toSorted(), ["b", "b.0", "b.1"]);
      assert.equal(await books.stateOf("b"), "done");
      assert.deepEqual((await books.planRetry({ urn: "*" })).skipped, { orphan: 2 });
    },
  );
}

bookTest("a retry skips a page whose book was restarted since the plan", async (books) => {
  await books.failBook();
  const plan = await books.planRetry({ queue: "pages" });
  await books.fixture.jobs.publish(BOOK, { name: "b" }, { messageId: "b" });
  assert.equal((await plan.apply()).done, 0);
  assert.deepEqual((await books.planRetry({ queue: "pages" })).skipped, { orphan: 1 });
});

bookTest("a retry of only a page names its failed book and chapter", async (books) => {
  await books.failBook();
  const plan = await books.planRetry({ id: await books.idOf("b.0.1") });
  const names = `'b' and '${await books.idOf("b.0")}'`;
  assert.match(
    plan.warnings.join(),
    RegExp(`omits 2 of their failed parent jobs, such as ${names}`),
  );
  await plan.apply();
  await books.work();
  assert.equal(await books.stateOf("b"), "failed");

  await (await books.planRetry({ id: "b" })).apply();
  await books.work();
  assert.deepEqual(books.succeeded, FAILED_JOBS);
});

bookTest("a retry refuses a book whose failed page is outside 'queues'", async (books) => {
  await books.failBook();
  const queues = ["default"];
  await assert.rejects(books.planRetry({ id: "b", queues }), /outside the allowed queues/);
  assert.deepEqual((await books.planRetry({ urn: "*", queues })).skipped, { partsElsewhere: 2 });
});

bookTest("a book stays failed if its page's dead letter is gone since the plan", async (books) => {
  await books.failBook();
  const plan = await books.planRetry({ id: "b" });
  await (await planDrop(books.fixture.bq, "pages.dlq")).apply();
  assert.equal((await plan.apply()).done, 0);
  assert.deepEqual(await books.deadLetters(), ["b.0", "b"]);
});

for (const how of ["cancelled", "dropped"]) {
  bookTest(`a plan says that a book cannot succeed if a page was ${how}`, async (books) => {
    const { bq, jobs } = books.fixture;
    await jobs.publish(BOOK, { name: "b" }, { messageId: "b" });
    await books.work(["default"]);
    const pageId = await books.idOf("b.1.0");
    if (how === "cancelled") await jobs.cancel(pageId);
    else {
      await (await planSendTimers(bq, "pages")).apply();
      await (await planDrop(bq, "pages", { where: `id:${pageId}` })).apply();
    }
    await books.work();

    assert.match(
      (await books.planRetry({ id: "b" })).warnings.join(),
      RegExp(`Job 'b' will fail again.*'${pageId}' was ${how}\\. Publish the job again`),
    );
  });
}

bookTest("a plan does not advise a publish while a redriven page is queued", async (books) => {
  const { bq, jobs } = books.fixture;
  await jobs.publish(BOOK, { name: "b" }, { messageId: "b" });
  await books.work(["default"]);
  // The cancelled page alone would bring that advice.
  await jobs.cancel(await books.idOf("b.1.0"));
  books.brokenPages.add("b.0.1");
  await books.work();
  assert.equal((await (await planRedrive(bq, "pages.dlq")).apply()).done, 1);

  const warnings = (await books.planRetry({ id: "b" })).warnings.join();
  assert.match(warnings, /no dead letter to retry for 1 of the failed parts.*may still be queued/);
  assert.match(warnings, /Job 'b' will fail again.*was cancelled/);
  assert.doesNotMatch(warnings, /publish/i);
});

bookTest("a retry skips a book whose records have expired", async (books) => {
  await books.failBook();
  // A failed parent and its parts are kept for 14 days.
  await books.fixture.clock.advance(15 * DAY);
  const { count, skipped } = await books.planRetry({ id: "b", queue: "default" });
  assert.deepEqual({ count, skipped }, { count: 0, skipped: { partsGone: 1 } });
});

bookTest("a retry skips another consumer group's dead letter with the book's id", async (books) => {
  const { bq } = books.fixture;
  await books.failBook();
  const { body } = (await planDrop(bq, "default.dlq", { where: "id:b" })).sample[0]!;
  const original = JSON.parse(text(body));
  delete original.meta.bq_parts;
  original.dead_letter.failed_at += 1_000;
  await bq.publishRaw("default.dlq", bytes(JSON.stringify(original)));
  // On Kafka and Pulsar, `copyFor` names the group in which a dead letter failed.
  const peek = bq.transport.peek!.bind(bq.transport);
  bq.transport.peek = async function* (queue, options) {
    for await (const message of peek(queue, options)) {
      const isOriginal = queue === "default.dlq" && !text(message.body).includes("bq_parts");
      yield isOriginal ? { ...message, copyFor: "audit" } : message;
    }
  };

  const { count, skipped } = await books.planRetry({ id: "b" });
  assert.deepEqual({ count, skipped }, { count: FAILED_JOBS.length, skipped: { otherJob: 1 } });
});

test("on a broker that can fan out, a retry does not doubt the queues of a book's pages", () =>
  withJobs({}, async (fixture) => {
    await new Books(fixture).failBook();
    const { count, warnings } = await planRetryJobs(fixture.bq, { id: "b" });
    assert.deepEqual({ count, warnings }, { count: 3, warnings: [] });
  }, (transport) => {
    // This is how `features/redrive/fan_out.ts` recognizes SQS and Service Bus.
    const policy = { ...transport.policy, originalQueue: "received" };
    return Object.assign(transport, { policy });
  }));
