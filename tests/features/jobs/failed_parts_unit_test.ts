/**
 * Tests a _parent_ job whose _parts_ are not all done (`features/jobs/part_check.ts`). The rules are
 * the same whether the worker has created the parts, or the publisher has listed them.
 *
 * @module
 * @level unit
 * @portable long
 */

import { planRedrive, planRetryJobs, planSendTimers } from "@bq/core/operations";
import assert from "node:assert/strict";
import { test } from "../../fixtures/harness.ts";
import { bodiesOf, countMessages, DOCUMENT, handleDocuments, pagesOf, work } from "./documents.ts";
import { type Fixture, HOUR, withJobs } from "./fixture.ts";

const DAY = 24 * HOUR;

async function assertFailsBecauseOf({ jobs }: Fixture, id: string, index: number): Promise<void> {
  const { state, error } = (await jobs.status(id))!;
  const partId = (await jobs.parts(id))[index]!.id;
  assert.equal(state, "failed");
  assert.ok(error!.message.includes(partId), `"${error!.message}" does not name ${partId}`);
}

for (
  const { source, options } of [
    { source: "created", options: {} },
    { source: "published", options: { after: pagesOf(3) } },
  ]
) {
  const publish = ({ jobs }: Fixture) => jobs.publish(DOCUMENT, { pages: 3 }, options);

  test(`a failed ${source} part fails its parent, whose error names the part but not its error`, () =>
    withJobs({}, async (fixture) => {
      const { bq, jobs } = fixture;
      const documents = handleDocuments(jobs);
      documents.smudgedPage = 2;
      const id = await publish(fixture);
      await work(fixture);
      await assertFailsBecauseOf(fixture, id, 1);
      const status = (await jobs.status(id))!;
      assert.deepEqual(status.parts, { total: 3, ended: 3, failed: 1 });
      assert.equal(documents.runs.joins, 0);
      assert.equal(documents.finalFailures, 1);
      assert.equal((await jobs.parts(id))[1]!.error?.message, "smudged");
      const deadLetters = await bodiesOf(bq, "default.dlq");
      assert.equal(deadLetters.length, 1);
      assert.doesNotMatch(JSON.stringify([status, deadLetters]), /smudged/);
    }));

  test(`result() quotes the error of a failed ${source} part until that part is erased`, () =>
    withJobs({}, async (fixture) => {
      const { jobs } = fixture;
      handleDocuments(jobs).smudgedPage = 2;
      const id = await publish(fixture);
      await work(fixture);
      await assert.rejects(jobs.result(id), {
        code: "job_failed",
        message: /has failed\. Retry the job, [\w ]+\. The part's error: smudged$/,
      });

      await jobs.erase((await jobs.parts(id))[1]!.id);
      await assert.rejects(jobs.result(id), { code: "job_failed", message: /failed parts$/ });
    }));

  test(`a cancelled ${source} part fails its parent`, () =>
    withJobs({}, async (fixture) => {
      const { jobs } = fixture;
      const { runs } = handleDocuments(jobs);
      const id = await publish(fixture);
      await work(fixture, ["default"]);
      await jobs.cancel((await jobs.parts(id))[2]!.id);
      await work(fixture);
      await assertFailsBecauseOf(fixture, id, 2);
      assert.equal(runs.joins, 0);
    }));

  test(`an unfinished ${source} part fails its parent at the default deadline of seven days`, () =>
    withJobs({}, async (fixture) => {
      const { jobs, clock } = fixture;
      const { runs } = handleDocuments(jobs);
      const id = await publish(fixture);
      await work(fixture, ["default"]);
      await clock.advance(7 * DAY - HOUR);
      await work(fixture, ["default"]);
      assert.equal((await jobs.status(id))?.state, "waiting");

      await clock.advance(HOUR);
      await work(fixture, ["default"]);
      await assertFailsBecauseOf(fixture, id, 0);
      assert.equal(runs.joins, 0);
    }));

  test(`allowFailedParts runs a parent with a failed ${source} part`, () =>
    withJobs({}, async (fixture) => {
      handleDocuments(fixture.jobs, { allowFailedParts: true }).smudgedPage = 2;
      const id = await publish(fixture);
      await work(fixture);
      assert.deepEqual((await fixture.jobs.status(id))?.result, [1, "failed", 3]);
    }));

  test(`a parent that an operator sends early runs with unfinished ${source} parts`, () =>
    withJobs({}, async (fixture) => {
      handleDocuments(fixture.jobs);
      const id = await publish(fixture);
      await work(fixture, ["default"]);
      await (await planSendTimers(fixture.bq, "default", { where: `id:${id}` })).apply();
      await work(fixture, ["default"]);
      assert.deepEqual((await fixture.jobs.status(id))?.result, ["waiting", "waiting", "waiting"]);
    }));

  test(`retrying a parent runs its failed ${source} part again, and no other`, () =>
    withJobs({}, async (fixture) => {
      const { bq, jobs } = fixture;
      const documents = handleDocuments(jobs);
      documents.smudgedPage = 2;
      const id = await publish(fixture);
      await work(fixture);
      const { splits } = documents.runs;
      documents.smudgedPage = undefined;
      await (await planRetryJobs(bq, { id })).apply();
      await work(fixture);
      assert.deepEqual((await jobs.status(id))?.result, [1, 2, 3]);
      assert.deepEqual(documents.runs, { splits, pages: 3 + 1, joins: 1 });
      assert.deepEqual(await countMessages(bq), { queued: 0, dead: 0 });
    }));

  /** Fails the parent, and redrives it when all records have expired. Returns its id. */
  const redriveAfterExpiry = async (fixture: Fixture): Promise<string> => {
    const id = await publish(fixture);
    await work(fixture);
    // A failed parent is kept for seven days after its deadline of seven days.
    await fixture.clock.advance(15 * DAY);
    assert.equal(await fixture.jobs.status(id), undefined);
    await (await planRedrive(fixture.bq, "default.dlq")).apply();
    return id;
  };

  test(`a parent that is redriven after its ${source} parts have expired fails again`, () =>
    withJobs({}, async (fixture) => {
      const documents = handleDocuments(fixture.jobs);
      documents.smudgedPage = 2;
      const id = await redriveAfterExpiry(fixture);
      const runsBefore = { ...documents.runs };
      await work(fixture);
      const { state, error } = (await fixture.jobs.status(id))!;
      assert.equal(state, "failed");
      assert.match(error!.message, /give it the option 'allowFailedParts'/);
      assert.deepEqual(documents.runs, runsBefore);
      assert.equal((await fixture.bq.size("default.dlq")).ready, 1);
    }));

  test(`with allowFailedParts, a parent runs after its ${source} parts have expired, but ctx.parts() rejects`, () =>
    withJobs({}, async (fixture) => {
      handleDocuments(fixture.jobs).smudgedPage = 2;
      const id = await redriveAfterExpiry(fixture);
      const lenient = fixture.client();
      lenient.jobs.handle(DOCUMENT, (_, ctx) => ctx.parts().catch(({ message }) => message), {
        allowFailedParts: true,
      });
      await work({ bq: lenient.bq, clock: fixture.clock }, ["default"]);
      const message = String((await fixture.jobs.status(id))?.result);
      assert.match(message, /expired/);
      assert.doesNotMatch(message, /allowFailedParts/);
    }));
}

test("a deadlineMs allows unfinished parts, but not a failed one", () =>
  withJobs({}, async (fixture) => {
    const { jobs } = fixture;
    handleDocuments(jobs).smudgedPage = 2;
    const [first, smudged, third] = pagesOf(3);
    const unserved = { ...third!, queue: "unserved" };
    const deadlineMs = 3_000;
    const slow = await jobs.publish(DOCUMENT, {}, { after: [first!, unserved], deadlineMs });
    const broken = await jobs.publish(DOCUMENT, {}, { after: [unserved, smudged!], deadlineMs });
    await work(fixture);
    assert.deepEqual((await jobs.status(slow))?.result, [1, "waiting"]);
    await assertFailsBecauseOf(fixture, broken, 1);
  }));

test("a parent that an operator sends early still fails if a part has failed", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs } = fixture;
    handleDocuments(jobs).smudgedPage = 2;
    const [first, smudged] = pagesOf(2);
    const after = [{ ...first!, queue: "unserved" }, smudged!];
    const id = await jobs.publish(DOCUMENT, {}, { after });
    await work(fixture);
    await (await planSendTimers(bq, "default", { where: `id:${id}` })).apply();
    await work(fixture);
    await assertFailsBecauseOf(fixture, id, 1);
  }));

// During slow middleware, the worker reads the parent's record again, and so sees the retry in it.
for (const middlewareMs of [0, 2_000]) {
  for (const options of [{}, { deadlineMs: HOUR }]) {
    const parent = options.deadlineMs ? "a parent with deadlineMs" : "a parent";
    test(`${parent} waits for a part that is retried during ${middlewareMs} ms of its middleware`, () =>
      withJobs({}, async (fixture) => {
        const { bq, jobs, clock } = fixture;
        const documents = handleDocuments(jobs);
        documents.smudgedPage = 1;
        bq.use(async ({ urn, messageId }, next) => {
          if (urn === DOCUMENT && documents.smudgedPage !== undefined) {
            documents.smudgedPage = undefined;
            await (await planRetryJobs(bq, { id: (await jobs.parts(messageId))[0]!.id })).apply();
            if (middlewareMs > 0) await clock.sleep(middlewareMs);
          }
          await next();
        });
        const id = await jobs.publish(DOCUMENT, {}, { ...options, after: pagesOf(1) });
        await work(fixture, ["pages"]);
        await work(fixture, ["default"]);
        assert.equal((await jobs.parts(id))[0]?.state, "waiting");
        assert.equal((await jobs.status(id))?.state, "waiting");

        await work(fixture, undefined, 60_000);
        assert.deepEqual((await jobs.status(id))?.result, [1]);
      }));
  }
}

test("a parent that is redriven without its failed part fails again, and keeps its parts", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs } = fixture;
    const documents = handleDocuments(jobs);
    documents.smudgedPage = 2;
    const id = await jobs.publish(DOCUMENT, { pages: 2 });
    await work(fixture);
    await (await planRedrive(bq, "default.dlq")).apply();
    await work(fixture, undefined, 30_000);
    await assertFailsBecauseOf(fixture, id, 1);
    assert.deepEqual(documents.runs, { splits: 1, pages: 2, joins: 0 });
    assert.equal(documents.finalFailures, 2);
  }));
