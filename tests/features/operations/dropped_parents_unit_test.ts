/**
 * Tests dropping and restoring the timers of _parents_: jobs that wait for other jobs, their
 * _parts_ (`waiting_ancestors.ts`, `dropped_jobs.ts` and `restored_jobs.ts` in
 * `features/operations/changing/`). A parent waits as a timer, which its last part makes due.
 * `books.ts` explains the nested jobs and their names.
 *
 * @module
 * @level unit
 */

import { exportTimers, planDrop, planDropTimers, planImport } from "@bq/core/operations";
import assert from "node:assert/strict";
import { withAllowedQueues } from "../../../cli/inspector/limited_client.ts";
import { test } from "../../fixtures/harness.ts";
import { type Fixture, HOUR, JOB, rejectAsStoreDown, withJobs } from "../jobs/fixture.ts";
import { BOOK, bookTest, CHAPTER, PAGE } from "./books.ts";

/**
 * Publishes the book `b`, whose one chapter creates two delayed pages. All four jobs then wait as
 * timers on one queue, the pages first. Returns the names of the jobs whose handlers run.
 */
async function publishWaitingBook({ jobs, run }: Fixture): Promise<unknown[]> {
  const ran: unknown[] = [];
  const handler = ({ name }: Record<string, unknown>): void => void ran.push(name);
  const page = { message: PAGE, data: { name: "page" }, delayMs: HOUR };
  jobs.handle(PAGE, handler)
    .handle(CHAPTER, handler, { allowFailedParts: true, after: () => [page, page] })
    .handle(BOOK, handler, { allowFailedParts: true });
  const after = [{ message: CHAPTER, data: { name: "chapter" } }];
  await jobs.publish(BOOK, { name: "book" }, { messageId: "b", after });
  await run(5_000);
  return ran;
}

/** Adds enough timers that a drop reads the pages and their ancestors in different batches. */
async function publishOtherTimers({ bq }: Fixture): Promise<void> {
  // `cancelable` stores a message as a timer, although this broker could delay it.
  const options = { delayMs: 2 * HOUR, cancelable: true };
  for (let n = 0; n < 250; n++) await bq.publish(JOB, { name: "other" }, options);
}

test("a drop saves and removes the parents of its parts, and starts none", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs, clock } = fixture;
    const ran = await publishWaitingBook(fixture);
    await publishOtherTimers(fixture);
    const where = "-data.name:other";
    const exported = await Array.fromAsync(exportTimers(bq, "default", { where }));
    const saved: string[] = [];

    const plan = await planDropTimers(bq, "default", {
      where,
      keep: (lines) => saved.push(...lines),
    });
    assert.deepEqual(await plan.apply(), { done: 4, total: 4, failed: 0, stopped: false });
    await clock.advance(5_000);

    assert.deepEqual(ran, []);
    assert.deepEqual(saved.toSorted(), exported.toSorted());
    assert.equal((await jobs.status("b"))?.state, "failed");
    assert.equal((await jobs.parts("b"))[0]!.state, "failed");
    assert.equal((await bq.size()).delayed, 250);
  }));

test("a drop that is stopped after the parts has also removed their parents", () =>
  withJobs({}, async (fixture) => {
    const ran = await publishWaitingBook(fixture);
    await publishOtherTimers(fixture);
    const stop = new AbortController();
    const plan = await planDropTimers(fixture.bq, "default");
    const { stopped } = await plan.apply({ signal: stop.signal, onProgress: () => stop.abort() });
    await fixture.clock.advance(5_000);
    assert.equal(stopped, true);
    assert.deepEqual(ran, []);
  }));

test("a drop takes along a planned book, but not the unplanned chapter below it", () =>
  withJobs({}, async (fixture) => {
    const ran = await publishWaitingBook(fixture);
    await publishOtherTimers(fixture);
    const plan = await planDropTimers(fixture.bq, "default", { where: "data.name:page,book" });
    // The chapter runs between two batches, and would then start the book.
    const { done } = await plan.apply({ onProgress: () => fixture.clock.advance(5_000) });
    assert.equal(done, 3);
    assert.deepEqual(ran, ["chapter"]);
  }));

test("a drop removes nothing if it cannot look for parents", () =>
  withJobs({}, async (fixture) => {
    await publishWaitingBook(fixture);
    await publishOtherTimers(fixture);
    const plan = await planDropTimers(fixture.bq, "default");
    fixture.fault = (method) => method === "find" ? rejectAsStoreDown() : undefined;
    const { done, error } = await plan.apply();
    assert.equal(done, 0);
    assert.match(String(error), /store down/);
  }));

/** Publishes the book `b` on the queue `books`, with two delayed pages on the default queue. */
async function publishBookElsewhere({ bq, jobs }: Fixture, customer: number): Promise<unknown[]> {
  const ran: unknown[] = [];
  jobs.handle(BOOK, () => void ran.push("book"), { allowFailedParts: true });
  const page = { message: PAGE, queue: "default", data: { customer: 7 }, delayMs: HOUR };
  await jobs.publish(BOOK, { customer }, { messageId: "b", queue: "books", after: [page, page] });
  void bq.run({ queues: ["books"] });
  return ran;
}

test("a drop of all its parts saves and removes a matching parent on another queue", () =>
  withJobs({}, async (fixture) => {
    const ran = await publishBookElsewhere(fixture, 7);
    const savedQueues: string[] = [];
    const plan = await planDropTimers(fixture.bq, "default", {
      where: "data.customer:7",
      keep: (lines) => savedQueues.push(...lines.map((line) => JSON.parse(line).queue)),
    });
    assert.match(plan.warnings.join(), /also drops parent jobs.*'b' on 'books'/);
    assert.deepEqual(await plan.apply(), { done: 3, total: 3, failed: 0, stopped: false });
    await fixture.clock.advance(5_000);

    assert.deepEqual(ran, []);
    assert.deepEqual(savedQueues, ["default", "default", "books"]);
    assert.equal((await fixture.jobs.status("b"))?.state, "failed");
  }));

const STAYING_PARENTS = [
  { what: "does not match", customer: 8, max: 9, count: 2, fate: "immediately", runs: 1 },
  { what: "exceeds max", customer: 7, max: 2, count: 2, fate: "immediately", runs: 1 },
  { what: "keeps a part", customer: 7, max: 1, count: 1, fate: "once they have", runs: 0 },
];

for (const { what, customer, max, count, fate, runs } of STAYING_PARENTS) {
  test(`a drop leaves a parent that ${what}, and its plan names the parent`, () =>
    withJobs({}, async (fixture) => {
      const ran = await publishBookElsewhere(fixture, customer);
      const plan = await planDropTimers(fixture.bq, "default", { where: "data.customer:7", max });
      assert.match(plan.warnings.join(), RegExp(`will start ${fate}.*'b' on 'books'`));
      assert.equal((await plan.apply()).done, count);
      await fixture.clock.advance(5_000);
      assert.equal(ran.length, runs);
    }));
}

test("a drop neither removes nor names a parent outside the allowed queues", () =>
  withJobs({}, async (fixture) => {
    await publishBookElsewhere(fixture, 7);
    const plan = await planDropTimers(withAllowedQueues(fixture.bq, ["default"]), "default");
    assert.equal(plan.count, 2);
    assert.match(plan.warnings.join(), /immediately: 1 outside the allowed queues\./);
    assert.deepEqual(plan.startingParentIds, []);
  }));

test("a plan does not say that a parent with a delay of its own starts immediately", () =>
  withJobs({}, async ({ bq, jobs }) => {
    const after = [{ message: PAGE, queue: "default", data: { name: "page" }, delayMs: HOUR }];
    await jobs.publish(BOOK, {}, { messageId: "b", queue: "books", after, delayMs: HOUR });
    const plan = await planDropTimers(bq, "default", { where: "data.name:page" });
    assert.match(plan.warnings.join(), /will start once they have nothing else to wait for: 'b'/);
  }));

test("a drop takes along nested parents that are each on another queue", () =>
  withJobs({}, async ({ bq, jobs, clock }) => {
    const page = { message: PAGE, queue: "default", data: {}, delayMs: HOUR };
    jobs.handle(CHAPTER, () => {}, { allowFailedParts: true, after: () => [page] });
    const after = [{ message: CHAPTER, queue: "chapters", data: {} }];
    await jobs.publish(BOOK, {}, { messageId: "b", queue: "books", after });
    void bq.run({ queues: ["chapters"] });
    await clock.advance(5_000);

    assert.equal((await (await planDropTimers(bq, "default")).apply()).done, 3);
    await clock.advance(5_000);
    assert.equal((await jobs.parts("b"))[0]!.state, "failed");
    assert.equal((await jobs.status("b"))?.state, "failed");
  }));

bookTest("dropping another message with a waiting book's id leaves the book", async (books) => {
  const { bq, jobs } = books.fixture;
  await jobs.publish(BOOK, { name: "b" }, { messageId: "b" });
  await books.work(["default"]);
  await bq.publish(BOOK, { name: "repeat" }, { messageId: "b" });
  await bq.publish(BOOK, { name: "repeat" }, { messageId: "b", delayMs: HOUR, cancelable: true });

  const where = "data.name:repeat";
  assert.equal((await (await planDrop(bq, "default", { where })).apply()).done, 1);
  assert.equal((await (await planDropTimers(bq, "default", { where })).apply()).done, 1);

  assert.equal(await books.stateOf("b"), "waiting");
  await books.work();
  assert.equal(await books.stateOf("b"), "done");
});

bookTest("a dropped book that is imported runs with its own parts", async (books) => {
  const { bq, jobs } = books.fixture;
  await jobs.publish(BOOK, { name: "b" }, { messageId: "b" });
  await books.work(["default"]);
  const saved: string[] = [];
  const keep = (lines: readonly string[]) => saved.push(...lines);
  await (await planDropTimers(bq, "default", { where: "id:b", keep })).apply();
  assert.equal(await books.stateOf("b"), "failed");

  await (await planImport(bq, () => saved)).apply();
  assert.equal(await books.stateOf("b"), "waiting");
  await books.work();

  assert.equal(await books.stateOf("b"), "done");
  assert.deepEqual(books.split.toSorted(), ["b", "b.0", "b.1"]);
});
