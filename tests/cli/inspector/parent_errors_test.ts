/**
 * Tests the error and the advice that a failed _parent_ shows after its _parts_, the jobs that it
 * waits for, were retried or dropped (`currentPartError` in `cli/text/job_words.ts`).
 *
 * @module
 * @level short
 */

import { memory } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { findJob, planDropTimers, planRetryJobs } from "@bq/core/operations";
import assert from "node:assert/strict";
import { eventually } from "../../fixtures/harness.ts";
import { linksTo, test, visibleText, Visit } from "./site.ts";

const PARENT = "urn:shop:reports:merge";
const CHAPTER = "urn:shop:reports:chapter";
const PART = "urn:shop:reports:page";
const DELAYED_PART = { message: PART, data: {}, delayMs: 3_600_000 };

/** A part fails with its `cause` for as long as that is in `causes`. */
function setUp(causes: ReadonlySet<string> = new Set()): { visit: Visit; jobs: Jobs } {
  const visit = new Visit({}, memory(), { companion: defineCompanion(new MemoryCompanionStore()) });
  const jobs = new Jobs(visit.bq).handle(PARENT, () => {}).handle(PART, ({ cause }) => {
    if (causes.has(`${cause}`)) throw new Error(`${cause}`);
  });
  return { visit, jobs };
}

function consumeUntil({ bq }: Visit, id: string, state: string): Promise<unknown> {
  return eventually(async () => {
    await bq.consume({ waitMs: 0 });
    assert.equal((await findJob(bq, id))?.state, state);
  });
}

async function dropDelayedParts({ bq }: Visit): Promise<void> {
  await (await planDropTimers(bq, "orders", { where: `urn:"${PART}"` })).apply();
}

test("after the retry of one cause, a parent's error names and counts the other parts", async () => {
  const causes = new Set(["fonts", "disk"]);
  const { visit, jobs } = setUp(causes);
  const after = ["fonts", "disk", "disk"].map((cause) => ({ message: PART, data: { cause } }));
  await jobs.publish(PARENT, {}, { messageId: "report", after });
  await consumeUntil(visit, "report", "failed");
  const [fontsId, diskId] = (await findJob(visit.bq, "report"))!.failedParts!.map(({ id }) => id);

  causes.delete("fonts");
  await (await planRetryJobs(visit.bq, { id: fontsId! })).apply();
  await consumeUntil(visit, fontsId!, "done");

  const page = visibleText(await visit.get("/jobs?id=report"));
  assert.match(page, /3 of 3 parts finished, 2 failed/);
  assert.match(
    page,
    new RegExp(`2 of its parts have failed, such as '${diskId}'\\. Retry the job`),
  );
  assert.doesNotMatch(page, new RegExp(fontsId!));
  const list = visibleText(await visit.get("/jobs?state=failed"));
  assert.match(list, /2 of its parts have failed\./);
  assert.doesNotMatch(list, new RegExp(fontsId!));
});

for (
  const { what, part, reason } of [
    { what: "part", part: DELAYED_PART, reason: "was dropped" },
    { what: "nested part", part: { message: CHAPTER, data: {} }, reason: "has failed" },
  ]
) {
  test(`a parent whose ${what} was dropped advises a publish, and offers no retry`, async () => {
    const { visit, jobs } = setUp();
    jobs.handle(CHAPTER, () => {}, { after: () => [DELAYED_PART] });
    await jobs.publish(PARENT, {}, { messageId: "report", after: [part] });
    await visit.bq.consume({ waitMs: 0 });
    await dropDelayedParts(visit);
    await consumeUntil(visit, "report", "failed");

    const page = await visit.get("/jobs?id=report");

    assert.match(
      visibleText(page),
      new RegExp(`Error Its part '.+?' ${reason}\\. Publish the job`),
    );
    assert.doesNotMatch(visibleText(page), /Retry/);
    assert.deepEqual(linksTo("retry", page), []);
    assert.match((await jobs.status("report"))!.error!.message, /\. Publish the job again$/);
  });
}
