/**
 * Tests what an import of dropped timers does to a _parent_ job and its _parts_, the jobs that it
 * waits for (`features/operations/changing/restored_jobs.ts`).
 *
 * The book `b` waits on the queue `books` for its pages on the queue `pages`.
 *
 * @module
 * @level unit
 */

import type { JobPublishOptions } from "@bq/core/jobs";
import { planDropTimers, planImport } from "@bq/core/operations";
import assert from "node:assert/strict";
import { test } from "../../fixtures/harness.ts";
import { work } from "../jobs/documents.ts";
import { type Fixture, HOUR, withJobs } from "../jobs/fixture.ts";
import { BOOK, bookTest, PAGE } from "./books.ts";

const QUEUES = ["books", "pages"];
const DAY = 24 * HOUR;

/** Registers both handlers. Returns their runs, in which a book lists the states of its pages. */
function handleBooks({ jobs }: Fixture): string[] {
  const ran: string[] = [];
  jobs.handle(PAGE, () => void ran.push("page")).handle(BOOK, async (_, ctx) => {
    ran.push(`book: ${(await ctx.parts()).map(({ state }) => state)}`);
  }, { allowFailedParts: true });
  return ran;
}

/** Publishes the book with two pages, which are due in one hour and in two. */
function publishBook({ jobs }: Fixture, options: JobPublishOptions = {}): Promise<string> {
  const after = [1, 2].map((n) => ({
    message: PAGE,
    data: { n },
    queue: "pages",
    delayMs: n * HOUR,
  }));
  return jobs.publish(BOOK, {}, { messageId: "b", queue: "books", after, ...options });
}

/** Drops timers, and returns their export lines. Without `where`, it drops their parent too. */
async function drop({ bq }: Fixture, queue: string, where?: string): Promise<string[]> {
  const saved: string[] = [];
  await (await planDropTimers(bq, queue, { where, keep: (lines) => saved.push(...lines) })).apply();
  return saved;
}

async function restore({ bq }: Fixture, lines: readonly string[]): Promise<void> {
  assert.equal((await (await planImport(bq, () => lines)).apply()).done, lines.length);
}

/** Lets time pass without a worker, and then runs whatever is due. */
async function workAfter(fixture: Fixture, ms: number): Promise<void> {
  await fixture.clock.advance(ms);
  await work(fixture, QUEUES);
}

async function statesOf({ jobs }: Fixture): Promise<unknown> {
  const pages = (await jobs.parts("b")).map(({ state }) => state);
  return { book: (await jobs.status("b"))?.state, pages };
}

for (const order of ["last", "first"]) {
  test(`a parent that is imported ${order} waits for its last part, and then runs`, () =>
    withJobs({}, async (fixture) => {
      const ran = handleBooks(fixture);
      await publishBook(fixture);
      const lines = await drop(fixture, "pages");
      for (const line of order === "last" ? lines : lines.toReversed()) {
        await restore(fixture, [line]);
        await work(fixture, QUEUES);
      }
      assert.deepEqual(await statesOf(fixture), { book: "waiting", pages: ["waiting", "waiting"] });

      await workAfter(fixture, HOUR);
      assert.deepEqual(ran, ["page"]);
      await workAfter(fixture, HOUR);
      assert.deepEqual(ran, ["page", "page", "book: done,done"]);
    }));
}

test("an imported parent starts if its parts have finished since the drop", () =>
  withJobs({}, async (fixture) => {
    const ran = handleBooks(fixture);
    await publishBook(fixture);
    const lines = await drop(fixture, "books");
    await workAfter(fixture, 2 * HOUR);
    await restore(fixture, lines);
    await work(fixture, QUEUES);
    assert.deepEqual(ran, ["page", "page", "book: done,done"]);
  }));

test("a waiting parent waits for an imported part whose timer is already due", () =>
  withJobs({}, async (fixture) => {
    handleBooks(fixture);
    await publishBook(fixture);
    const lines = await drop(fixture, "pages", "data.n:1");
    await fixture.clock.advance(HOUR + 1);
    await restore(fixture, lines);
    assert.deepEqual((await fixture.jobs.status("b"))?.parts, { total: 2, ended: 0, failed: 0 });
  }));

test("an import leaves the count of a parent that has run without the part", () =>
  withJobs({}, async (fixture) => {
    const ran = handleBooks(fixture);
    await publishBook(fixture);
    const lines = await drop(fixture, "pages", "data.n:2");
    await workAfter(fixture, HOUR);
    await restore(fixture, lines);
    await work(fixture, QUEUES);

    assert.deepEqual(ran, ["page", "book: done,failed"]);
    assert.deepEqual((await fixture.jobs.status("b"))?.parts, { total: 2, ended: 2, failed: 1 });
  }));

test("a parent that is imported without its parts is published again only after a cancel", () =>
  withJobs({}, async (fixture) => {
    const ran = handleBooks(fixture);
    await publishBook(fixture);
    const lines = await drop(fixture, "pages");
    await restore(fixture, lines.filter((line) => line.includes(BOOK)));
    await publishBook(fixture);
    await workAfter(fixture, 2 * HOUR);
    assert.deepEqual(ran, []);

    assert.equal(await fixture.jobs.cancel("b"), true);
    await publishBook(fixture);
    await workAfter(fixture, 2 * HOUR);
    assert.deepEqual(ran, ["page", "page", "book: done,done"]);
  }));

test("an imported parent keeps its deadline", () =>
  withJobs({}, async (fixture) => {
    const ran = handleBooks(fixture);
    await publishBook(fixture, { deadlineMs: 1.5 * HOUR });
    const lines = await drop(fixture, "pages");
    await fixture.clock.advance(0.75 * HOUR);
    await restore(fixture, lines);
    await workAfter(fixture, 0.25 * HOUR);
    await workAfter(fixture, 0.5 * HOUR);
    assert.deepEqual(ran, ["page", "book: done,waiting"]);
  }));

test("an imported part's record lasts as long as its parent's", () =>
  withJobs({}, async (fixture) => {
    await publishBook(fixture, { deadlineMs: 30 * DAY });
    await restore(fixture, await drop(fixture, "pages"));
    await fixture.clock.advance(29 * DAY);
    const [first] = await fixture.jobs.parts("b");
    assert.equal((await fixture.jobs.status(first!.id))?.state, "waiting");
  }));

test("the timer of an earlier parent with the same id does not revive a dropped parent", () =>
  withJobs({}, async (fixture) => {
    await publishBook(fixture);
    const earlierLines = await drop(fixture, "pages");
    await publishBook(fixture);
    await drop(fixture, "pages");
    await restore(fixture, earlierLines);
    assert.deepEqual(await statesOf(fixture), { book: "failed", pages: ["failed", "failed"] });
  }));

for (const when of ["before", "after"]) {
  test(`a cancel ${when} the import stops a dropped part`, () =>
    withJobs({}, async (fixture) => {
      const ran = handleBooks(fixture);
      await publishBook(fixture);
      const lines = await drop(fixture, "pages", "data.n:1");
      if (when === "after") await restore(fixture, lines);
      assert.equal(await fixture.jobs.cancel("b"), true);
      if (when === "before") await restore(fixture, lines);
      await workAfter(fixture, 2 * HOUR);

      assert.deepEqual(ran, []);
      const pages = ["cancelled", "cancelled"];
      assert.deepEqual(await statesOf(fixture), { book: "cancelled", pages });
    }));
}

bookTest("nested parents that are dropped and imported each run once", async (books, fixture) => {
  await fixture.jobs.publish(BOOK, { name: "b" }, { messageId: "b" });
  await books.work(["default"]);
  // The book and its two chapters wait as timers.
  const lines = await drop(fixture, "default");
  assert.equal(lines.length, 3);
  await books.work();

  for (const line of lines.toReversed()) {
    await restore(fixture, [line]);
    await books.work();
  }
  assert.deepEqual(books.succeeded.slice(4).toSorted(), ["b", "b.0", "b.1"]);
  assert.equal(books.succeeded.at(-1), "b");
});
