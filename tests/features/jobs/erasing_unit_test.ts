/**
 * Tests `jobs.erase` (`features/jobs/erasing.ts`).
 *
 * It removes the result, progress and error from the stored _records_ of a job and its _parts_, the
 * jobs that it waits for. Failed jobs and parts with a result become `cancelled`, so that nothing
 * retries them or relies on their missing results.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { planRedrive, planRetryJobs } from "@bq/core/operations";
import { text } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { type Fixture, HOUR, JOB, withJobs } from "./fixture.ts";

const SECRET = "ada@example.com";
const PART = { message: JOB, data: {} };

/**
 * Registers a test whose handler puts `SECRET` in its progress, and in its result or error.
 * `handledIds` collects the message id of each run.
 */
function testErasing(
  title: string,
  work: (fixture: Fixture, handledIds: string[]) => Promise<void>,
) {
  test(title, () =>
    withJobs({ maxAttempts: 1, deadLetter: { stack: true } }, (fixture) => {
      const handledIds: string[] = [];
      fixture.jobs.handle(JOB, async ({ fails }, ctx) => {
        handledIds.push(ctx.messageId);
        await ctx.progress(SECRET);
        if (fails) throw new Error(`no ${SECRET}`, { cause: new Error(`unknown: ${SECRET}`) });
        return SECRET;
      }, { allowFailedParts: true });
      return work(fixture, handledIds);
    }));
}

/** Returns the number of records that contain `SECRET`, and the expiry time of every record. */
async function inspectRecords({ store }: Fixture) {
  const rows = await store.list("jobs memory:", { max: 100 });
  return {
    recordsWithSecret: rows.filter(({ data }) => text(data).includes(SECRET)).length,
    expiries: Object.fromEntries(rows.map(({ id, dueAtMs }) => [id, dueAtMs])),
  };
}

for (
  const { what, fails, state } of [
    { what: "a done parent", fails: false, state: "done" },
    { what: "a failed parent", fails: true, state: "cancelled" },
  ]
) {
  testErasing(
    `erase() clears ${what} and its parts, leaves it ${state}, and changes no expiry`,
    async (fixture) => {
      const { jobs } = fixture;
      const id = await jobs.publish(JOB, { fails }, {
        after: [PART, { ...PART, data: { fails } }],
      });
      await fixture.run(60_000);
      const before = await inspectRecords(fixture);
      // The parent and both parts have stored the secret.
      assert.equal(before.recordsWithSecret, 3);

      // A repeated call must succeed too.
      for (let call = 0; call < 2; call++) assert.equal(await jobs.erase(id), true);
      assert.deepEqual(await inspectRecords(fixture), { ...before, recordsWithSecret: 0 });
      assert.deepEqual({
        parent: (await jobs.status(id))!.state,
        parts: (await jobs.parts(id)).map((part) => part.state),
      }, { parent: state, parts: ["cancelled", "cancelled"] });
    },
  );
}

testErasing("erase() stores no record for an unknown id", async ({ jobs, records }) => {
  assert.equal(await jobs.erase("unknown"), true);
  assert.equal(await records(), 0);
});

testErasing(
  "a failed job that was erased cannot be retried, and does not run after a redrive",
  async (fixture, handledIds) => {
    const { bq, jobs, clock } = fixture;
    const id = await jobs.publish(JOB, { fails: true });
    await fixture.run(1_000);
    await jobs.erase(id);
    assert.equal((await planRetryJobs(bq, { id })).count, 0);
    await (await planRedrive(bq, "default.dlq")).apply();
    await clock.advance(1_000);
    assert.deepEqual(handledIds, [id]);
    await assert.rejects(jobs.result(id), { code: "job_cancelled" });
  },
);

testErasing(
  "a new message with the id of an erased, failed job runs",
  async ({ bq, jobs, clock, run }) => {
    const messageId = await jobs.publish(JOB, { fails: true });
    await run(1_000);
    await jobs.erase(messageId);
    await bq.publish(JOB, {}, { messageId });
    await clock.advance(1_000);
    assert.equal(await jobs.result(messageId), SECRET);
  },
);

testErasing(
  "erase() returns true immediately for a parent with a delayed part, and neither job runs",
  async (fixture, handledIds) => {
    const id = await fixture.jobs.publish(JOB, {}, { after: [{ ...PART, delayMs: HOUR }] });
    assert.equal(await fixture.jobs.erase(id), true);
    await fixture.run(2 * HOUR);
    assert.deepEqual(handledIds, []);
  },
);

testErasing(
  "erase() returns false while a running handler may still store a result",
  async (fixture) => {
    const { jobs, clock } = fixture;
    const handlerResult = Promise.withResolvers<string>();
    jobs.handle("urn:babel:users:slow", () => handlerResult.promise);
    const id = await jobs.publish("urn:babel:users:slow", {});
    await fixture.run(1_000);
    assert.equal(await jobs.erase(id), false);
    await clock.advance(1_000);
    assert.equal(await jobs.erase(id), false);

    // The handler returns and its result is stored, so the job must be erased again.
    handlerResult.resolve(SECRET);
    await clock.advance(1_000);
    assert.equal((await inspectRecords(fixture)).recordsWithSecret, 1);
    assert.equal(await jobs.erase(id), true);
    assert.equal((await inspectRecords(fixture)).recordsWithSecret, 0);
  },
);

for (
  const { what, result, part, parent } of [
    { what: "no result", result: undefined, part: "done", parent: "done" },
    { what: "a result", result: 7, part: "cancelled", parent: "failed" },
    { what: "a result that was not stored", result: NaN, part: "cancelled", parent: "failed" },
  ]
) {
  test(`an erased done part with ${what} is ${part}, and its parent ends as ${parent}`, () =>
    withJobs({}, async ({ jobs, run, clock }) => {
      jobs.handle(JOB, () => result);
      const id = await jobs.publish(JOB, {}, { after: [PART, { ...PART, delayMs: HOUR }] });
      await run(1_000);
      const [first] = await jobs.parts(id);

      assert.equal(await jobs.erase(first!.id), true);
      await clock.advance(HOUR);

      assert.equal((await jobs.status(first!.id))!.state, part);
      assert.equal((await jobs.status(id))!.state, parent);
    }));
}
