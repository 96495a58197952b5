/**
 * Tests parts that have parts of their own (`features/jobs/groups.ts`, `cancelling.ts` and
 * `erasing.ts`). A `BOOK` creates two documents, and each document creates two pages.
 *
 * @module
 * @level unit
 * @portable long
 */

import { DeferError } from "@bq/core";
import { defineCompanion } from "@bq/core/companion";
import type { JobStatus } from "@bq/core/jobs";
import { planDropTimers, planRedrive, planRetryJobs } from "@bq/core/operations";
import assert from "node:assert/strict";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import {
  bodiesOf,
  countMessages,
  DOCUMENT,
  type Documents,
  handleDocuments,
  pagesOf,
  work,
} from "./documents.ts";
import { type Fixture, HOUR, withJobs } from "./fixture.ts";

const BOOK = "urn:babel:books:bind";
const ID = "book";
const BOOK_RESULT = [[1, 2], [1, 2]];

/** Registers a test that starts when the book and its documents have split, and no page has run. */
function testWithBook(
  title: string,
  body: (fixture: Fixture, documents: Documents) => Promise<void>,
): void {
  test(title, () =>
    withJobs({}, async (fixture) => {
      const documents = handleDocuments(fixture.jobs);
      const document = { message: DOCUMENT, data: { pages: 2 } };
      fixture.jobs.handle(BOOK, async (_, ctx) => (await ctx.parts()).map(({ result }) => result), {
        after: () => [document, document],
      });
      await fixture.jobs.publish(BOOK, {}, { messageId: ID });
      await work(fixture, ["default"]);
      await body(fixture, documents);
    }));
}

async function readPages({ jobs }: Fixture): Promise<JobStatus[]> {
  return (await Promise.all((await jobs.parts(ID)).map(({ id }) => jobs.parts(id)))).flat();
}

const statesOf = (statuses: JobStatus[]): string[] => statuses.map(({ state }) => state);

testWithBook("a book joins its documents once they have joined their pages", async (fixture, {
  runs,
}) => {
  assert.deepEqual((await fixture.jobs.status(ID))?.parts, { total: 2, ended: 0, failed: 0 });
  await work(fixture);
  assert.deepEqual((await fixture.jobs.status(ID))?.result, BOOK_RESULT);
  assert.deepEqual(runs, { splits: 2, pages: 4, joins: 2 });
});

testWithBook("cancelling a book cancels its documents' pages", async (fixture, { runs }) => {
  assert.equal(await fixture.jobs.cancel(ID), true);
  await work(fixture);
  assert.deepEqual(statesOf(await readPages(fixture)), Array(4).fill("cancelled"));
  assert.deepEqual(runs, { splits: 2, pages: 0, joins: 0 });
  assert.deepEqual(await countMessages(fixture.bq), { queued: 0, dead: 0 });
});

testWithBook("a cancel reaches the pages of a document that has failed", async (fixture) => {
  const { bq, jobs } = fixture;
  const [{ id }] = await jobs.parts(ID) as [JobStatus];
  await (await planDropTimers(bq, "default", { where: `id:${id}` })).apply();
  assert.equal((await jobs.status(id))?.state, "failed");
  await jobs.cancel(ID);
  assert.deepEqual(statesOf(await jobs.parts(id)), ["cancelled", "cancelled"]);
});

testWithBook("erasing a book removes the results of its pages", async (fixture) => {
  await work(fixture);
  assert.deepEqual((await readPages(fixture)).map(({ result }) => result), [1, 2, 1, 2]);
  assert.equal(await fixture.jobs.erase(ID), true);
  const results = (await readPages(fixture)).map(({ result }) => result);
  assert.deepEqual(results, Array(4).fill(undefined));
});

testWithBook("a restart keeps the page results of a document that still waits", async (
  fixture,
  documents,
) => {
  const { bq, jobs } = fixture;
  const [{ id }] = await jobs.parts(ID) as [JobStatus];
  documents.smudgedPage = 2;
  await work(fixture);
  documents.smudgedPage = undefined;
  await (await planRetryJobs(bq, { id })).apply();

  await jobs.publish(BOOK, {}, { messageId: ID });
  await work(fixture);
  assert.deepEqual((await jobs.status(id))?.result, [1, 2]);
});

testWithBook("a document that is redriven after a restart does not join erased pages", async (
  fixture,
  documents,
) => {
  const { bq, jobs } = fixture;
  const [{ id }] = await jobs.parts(ID) as [JobStatus];
  documents.smudgedPage = 2;
  await work(fixture);
  documents.smudgedPage = undefined;
  await jobs.publish(BOOK, {}, { messageId: ID });

  await (await planRedrive(bq, "pages.dlq")).apply();
  await (await planRedrive(bq, "default.dlq", { where: `id:${id}` })).apply();
  await work(fixture);
  assert.deepEqual(statesOf(await jobs.parts(id)), ["cancelled", "done"]);
  assert.equal((await jobs.status(id))?.state, "failed");
});

testWithBook("the records of all levels expire with the done book", async (fixture) => {
  await work(fixture);
  assert.equal(await fixture.records(), 1 + 2 + 4);
  await fixture.clock.advance(HOUR);
  await work(fixture, undefined, 60_000);
  assert.equal(await fixture.records(), 0);
});

testWithBook("a done document's pages are kept for as long as the book waits", async (fixture) => {
  const { bq, jobs, clock } = fixture;
  bq.use(({ urn }, next) => urn === BOOK ? Promise.reject(new DeferError(3 * HOUR)) : next());
  await work(fixture);
  await clock.advance(2 * HOUR);
  await work(fixture);
  assert.equal((await jobs.status(ID))?.state, "waiting");
  assert.deepEqual(statesOf(await readPages(fixture)), Array(4).fill("done"));
});

for (
  const { action, recover } of [
    {
      action: "retrying the book",
      recover: async ({ bq }: Fixture) => (await planRetryJobs(bq, { id: ID })).apply(),
    },
    {
      action: "redriving all dead letters",
      recover: async ({ bq }: Fixture) => {
        for (const queue of ["default.dlq", "pages.dlq"]) {
          await (await planRedrive(bq, queue)).apply();
        }
      },
    },
  ]
) {
  testWithBook(`failed pages fail every level, and ${action} completes them`, async (
    fixture,
    documents,
  ) => {
    const { bq, jobs } = fixture;
    documents.smudgedPage = 2;
    await work(fixture);
    assert.equal((await jobs.status(ID))?.state, "failed");
    // The book, both documents, and the second page of each.
    assert.deepEqual(await countMessages(bq), { queued: 0, dead: 1 + 2 + 2 });

    documents.smudgedPage = undefined;
    await recover(fixture);
    await work(fixture, undefined, 60_000);
    assert.deepEqual((await jobs.status(ID))?.result, BOOK_RESULT);
    assert.deepEqual(documents.runs, { splits: 2, pages: 4 + 2, joins: 2 });
    assert.deepEqual(await countMessages(bq), { queued: 0, dead: 0 });
  });
}

test("a job that is cancelled during after() creates no parts", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs } = fixture;
    const { runs } = handleDocuments(jobs, {
      after: (_, { messageId }) => jobs.cancel(messageId).then(() => pagesOf(2)),
    });
    const id = await jobs.publish(DOCUMENT, {});
    await work(fixture);
    assert.equal((await jobs.status(id))?.state, "cancelled");
    assert.deepEqual(runs, { splits: 1, pages: 0, joins: 0 });
    assert.deepEqual(await countMessages(bq), { queued: 0, dead: 0 });
  }));

test("a job that is cancelled and published again during after() gets only the new parts", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs, clock } = fixture;
    const { runs } = handleDocuments(jobs, {
      after: ({ pages }) => clock.sleep(100).then(() => pagesOf(pages)),
    });
    // This job has no record yet, so the cancel frees its id at once.
    await bq.publish(DOCUMENT, { pages: 1 }, { messageId: ID });
    const running = bq.run({ queues: { default: 1, pages: 1 } });
    await clock.advance(50);
    // A client of another process, whose writes the worker does not hear of.
    const other = fixture.client({ companion: defineCompanion(fixture.store) }).jobs;
    await other.cancel(ID);
    await other.publish(DOCUMENT, { pages: 2 }, { messageId: ID });
    await clock.advance(5_000);
    await Promise.all([bq.stop(), running, clock.advance(100)]);
    assert.deepEqual((await jobs.status(ID))?.result, [1, 2]);
    assert.deepEqual(runs, { splits: 2, pages: 2, joins: 1 });
    assert.deepEqual(await countMessages(bq), { queued: 0, dead: 0 });
  }));

test("cancelling the first job stops a chain of parts that would never end", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs } = fixture;
    const { runs } = handleDocuments(jobs, {
      async after() {
        if (runs.splits === 50) await jobs.cancel(ID);
        return [{ message: DOCUMENT, data: {} }];
      },
    });
    await jobs.publish(DOCUMENT, {}, { messageId: ID });
    await work(fixture, undefined, 120_000);
    assert.deepEqual(runs, { splits: 50, pages: 0, joins: 0 });
    assert.deepEqual(await countMessages(bq), { queued: 0, dead: 0 });
  }));

test("a duplicate of a done part is refused if after() now returns parts", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs } = fixture;
    let pages = 0;
    const { runs } = handleDocuments(jobs, { after: () => pagesOf(pages) });
    const after = [{ message: DOCUMENT, data: {}, queue: "default" }];
    await jobs.publish(BOOK, {}, { messageId: ID, queue: "unserved", after });
    const [body] = await bodiesOf(bq, "default");
    await work(fixture);
    pages = 2;
    await bq.publishRaw("default", bytes(body!));
    await work(fixture);
    assert.deepEqual(statesOf(await jobs.parts(ID)), ["done"]);
    assert.equal(runs.pages, 0);
    assert.match((await bodiesOf(bq, "default.dlq")).join(), /already counted as done/);
  }));
