/**
 * Tests how a job's page (`cli/inspector/views/job_status.ts`) lists the failed and cancelled
 * _parts_ of a parent: the jobs that it waits for.
 *
 * @module
 * @level short
 */

import { Jobs } from "@bq/core/jobs";
import { memory } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import assert from "node:assert/strict";
import { eventually } from "../../fixtures/harness.ts";
import { type Answer, linksTo, test, visibleText, Visit } from "./site.ts";

const PARENT = "urn:shop:reports:merge";
const PART = "urn:shop:reports:page";

/** Publishes the parent `report`. Its parts fail, or cancel themselves, as their data says. */
async function finishedParent(parts: readonly object[]): Promise<Visit> {
  const visit = new Visit({}, memory(), { companion: defineCompanion(new MemoryCompanionStore()) });
  const jobs: Jobs = new Jobs(visit.bq).handle(PARENT, () => {}).handle(PART, async (data, ctx) => {
    if (data.fail) throw new Error(`page ${data.n} is unreadable`);
    if (data.cancel) await jobs.cancel(ctx.envelope.meta.id);
  });
  const after = parts.map((data) => ({ message: PART, data }));
  await jobs.publish(PARENT, {}, { messageId: "report", after });
  void visit.bq.run({ concurrency: 10 });
  await eventually(async () => (await jobs.status("report"))?.state === "failed");
  return visit;
}

function failedPageNumbers(answer: Answer): number[] {
  return [...visibleText(answer).matchAll(/page (\d+) is unreadable/g)].map(([, n]) => Number(n));
}

test("a finished parent's page counts its cancelled part, and links to it", async () => {
  const visit = await finishedParent([{}, { cancel: true }, {}]);
  const page = await visit.get("/jobs?id=report");
  assert.match(visibleText(page), /3 of 3 parts finished, 1 cancelled .*1 cancelled part /);
  const partLinks = linksTo("jobs", page);
  assert.equal(partLinks.length, 1);
  assert.match(visibleText(await visit.get(partLinks[0]!)), /State cancelled .*Part of report/);
});

for (const path of ["/jobs?id=report", "/trace?id=report"]) {
  test(`the links of ${path} lead to all 120 failed parts, 50 to a page`, async () => {
    const numbers = Array.from({ length: 120 }, (_, n) => n);
    const visit = await finishedParent(numbers.map((n) => ({ fail: true, n })));
    const pages = [await visit.get(path)];
    for (const number of [2, 3]) {
      const next = linksTo("jobs", pages.at(-1)!).find((link) => link.includes(`page=${number}`));
      pages.push(await visit.get(next ?? assert.fail(`no link to page ${number}`)));
    }
    assert.match(visibleText(pages[0]!), / 120 failed parts .*Page 1 of 3/);
    assert.deepEqual(pages.map((page) => failedPageNumbers(page).length), [50, 50, 20]);
    assert.deepEqual(pages.flatMap(failedPageNumbers), numbers);
  });
}
