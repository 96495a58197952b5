/**
 * Tests that the pages of jobs (`cli/inspector/views/job_*.ts`) offer the actions that lead
 * somewhere, and no others.
 *
 * @module
 * @level short
 */

import { memory } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { planDropTimers } from "@bq/core/operations";
import assert from "node:assert/strict";
import { eventually } from "../../fixtures/harness.ts";
import { linksTo, linkTo, test, visibleText, Visit } from "./site.ts";

const PARENT = "urn:shop:reports:merge";
const PART = "urn:shop:reports:page";

function setUp(write = true): { visit: Visit; jobs: Jobs } {
  const companion = defineCompanion(new MemoryCompanionStore());
  const visit = new Visit({ write }, memory(), { companion });
  return { visit, jobs: new Jobs(visit.bq) };
}

for (const write of [true, false]) {
  test(`with write ${write}, a job whose timer was dropped has no retry or dead letter`, async () => {
    const { visit, jobs } = setUp(write);
    await jobs.publish(PART, {}, { messageId: "later", delayMs: 86_400_000 });
    await (await planDropTimers(visit.bq, "orders")).apply();
    const text = visibleText(await visit.get("/jobs?id=later"));
    assert.match(text, /State failed .*Publish it again/);
    assert.doesNotMatch(text, /retry|Find its dead letter/i);
  });
}

const PARENTS = [
  { state: "done", label: "Retry the failed parts", allowFailedParts: true, isBlocked: false },
  { state: "waiting", label: "Retry the failed parts", allowFailedParts: false, isBlocked: true },
  { state: "failed", label: "Retry", allowFailedParts: false, isBlocked: false },
];

for (const { state, label, allowFailedParts, isBlocked } of PARENTS) {
  test(`one button retries the failed parts of a parent that is ${state}`, async () => {
    const { visit, jobs } = setUp();
    let isDown = true;
    const gate = Promise.withResolvers<void>();
    const succeeded: unknown[] = [];
    jobs.handle(PARENT, () => {}, { allowFailedParts }).handle(PART, ({ n }) => {
      // This part keeps its parent waiting.
      if (n === 0) return isBlocked ? gate.promise : undefined;
      if (isDown) throw new Error("unreadable");
      succeeded.push(n);
    });
    const after = [0, 1, 2].map((n) => ({ message: PART, data: { n } }));
    await jobs.publish(PARENT, {}, { messageId: "report", after });
    void visit.bq.run({ concurrency: 4 });
    try {
      const page = await eventually(async () => {
        const page = await visit.get("/jobs?id=report");
        assert.match(visibleText(page), new RegExp(`State ${state} .* 2 failed parts`));
        assert.equal((await visit.bodies("orders.dlq")).length, state === "failed" ? 3 : 2);
        return page;
      });
      assert.match(page.text, new RegExp(`>${label}</button>`));
      assert.equal(linksTo("retry", page).length, 1);

      isDown = false;
      await visit.post(linkTo("apply", await visit.post(linkTo("retry", page))));
      await eventually(() => assert.deepEqual(succeeded.toSorted(), [1, 2]));
      await eventually(async () =>
        assert.deepEqual(linksTo("retry", await visit.get("/jobs?id=report")), [])
      );
    } finally {
      gate.resolve();
    }
  });
}

test("a filter with part of a URN suggests a pattern that finds the job", async () => {
  const { visit, jobs } = setUp();
  jobs.handle(PART, () => Promise.reject(new Error("unreadable")));
  await jobs.publish(PART, {});
  await visit.bq.consume({ waitMs: 0 });
  for (const tab of ["", "&state=failed"]) {
    assert.match(visibleText(await visit.get(`/jobs?urn=repo${tab}`)), /use \*, as in '\*repo\*'/);
  }
  assert.match(visibleText(await visit.get("/jobs?urn=*repo*&state=failed")), / 1 failed /);
});
