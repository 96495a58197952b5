/**
 * Tests that the export of a drop restores all that the drop removes, from the inspector and from
 * `--keep`, and what a drop and an import do to _parents_: jobs that wait for other jobs, their
 * _parts_. Each test runs with a companion on Redis, and with one on PostgreSQL.
 *
 * Run it with `deno task test node -- <file>`, because on Deno Playwright needs every permission.
 *
 * @module
 * @level long
 * @browser
 */

import type { BabelQueue } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { exportMessages, exportTimers } from "@bq/core/operations";
import assert from "node:assert/strict";
import { join } from "node:path";
import type { Page } from "playwright-core";
import { eventually } from "../../fixtures/harness.ts";
import { assertExitCode, folderWithConfig, runBq } from "../command.ts";
import { consumeUntil, testOnBothCompanions, visit } from "./both_companions.ts";
import { assertAccessible, inChromium } from "./browser.ts";

const ZIP = "urn:shop:reports:zip";
const PAGE = "urn:shop:reports:page";
const HOUR_MS = 3_600_000;
const FILE = "dropped.ndjson";

/** The export link of a list, and that of a drop's plan. */
const EXPORT_LINKS = ["Export", "Export them first"] as const;
type ExportLink = typeof EXPORT_LINKS[number];

/** Returns the export lines of all timers and dead letters, sorted. */
async function contentsOf(bq: BabelQueue): Promise<string[]> {
  const lines = await Promise.all([
    Array.fromAsync(exportTimers(bq, "pages")),
    Array.fromAsync(exportTimers(bq, "reports")),
    Array.fromAsync(exportMessages(bq, "reports.dlq")),
  ]);
  return lines.flat().sort();
}

function delayedPart(
  customer: number,
): { message: string; queue: string; data: { customer: number }; delayMs: number } {
  return { message: PAGE, queue: "pages", data: { customer }, delayMs: HOUR_MS };
}

/** Gives customer 7 three parents on `reports` with 36 parts each on `pages`, and customer 8 one. */
async function publishParents(bq: BabelQueue): Promise<void> {
  const jobs = new Jobs(bq);
  for (const customer of [7, 7, 7, 8]) {
    await jobs.publish(ZIP, { customer }, { after: Array(36).fill(delayedPart(customer)) });
  }
}

/** Creates three dead letters of customer 7, and one of customer 8. */
async function failPages(bq: BabelQueue): Promise<void> {
  bq.handle(PAGE, () => Promise.reject(new Error("no fonts")));
  for (const customer of [7, 7, 7, 8]) await bq.publish(PAGE, { customer });
  await bq.consume({ maxMessages: 4 });
}

/** Drops the matches of the open list, after saving them with the list's or the plan's link. */
async function exportAndDrop(page: Page, link: ExportLink, path: string): Promise<void> {
  const save = async (): Promise<void> => {
    const download = page.waitForEvent("download");
    await page.getByRole("link", { name: link, exact: true }).click();
    await (await download).saveAs(path);
  };
  if (link === "Export") await save();
  await page.getByRole("button", { name: "Drop matches" }).click();
  if (link === "Export them first") await save();
  await assertAccessible(page);
  await page.getByRole("button", { name: /^Drop \d+/ }).click();
  await page.getByRole("heading", { name: "Done", exact: true }).waitFor();
}

const DROPS = [
  {
    what: "timers and their parents on another queue",
    fill: publishParents,
    list: "messages?queue=pages&timers=true",
    command: ["timers", "drop", "pages"],
    count: 3 * 36 + 3,
  },
  {
    what: "dead letters",
    fill: failPages,
    list: "messages?queue=reports&dead=true",
    command: ["dlq", "drop", "reports.dlq"],
    count: 3,
  },
];

for (const { what, fill, list, command, count } of DROPS) {
  for (const source of ["the inspector's export", "--keep"]) {
    testOnBothCompanions(`${source} restores dropped ${what}`, async (bq, _, config) => {
      await fill(bq);
      const before = await contentsOf(bq);
      const cwd = folderWithConfig(config);

      if (source === "--keep") {
        const flags = ["--where", "data.customer:7", "--keep", FILE, "--yes"];
        assertExitCode(await runBq([...command, ...flags], { cwd }));
      } else {
        await inChromium(bq, async (open) => {
          const page = await open();
          await visit(page, `${list}&where=data.customer:7`);
          await exportAndDrop(page, "Export them first", join(cwd, FILE));
        });
      }
      assert.equal((await contentsOf(bq)).length, before.length - count);

      assertExitCode(await runBq(["import", FILE, "--yes"], { cwd }));
      assert.deepEqual(await contentsOf(bq), before);
    });
  }
}

for (const link of EXPORT_LINKS) {
  const title = `after '${link}', a drop and an import, each parent runs once with all its parts`;
  testOnBothCompanions(title, async (bq, _, config) => {
    const partRuns: string[] = [];
    const parentRuns: { id: string; parts: string[] }[] = [];
    const jobs = new Jobs(bq);
    jobs.handle(PAGE, ({ name }) => void partRuns.push(`${name}`));
    jobs.handle(ZIP, async (_, ctx) => {
      parentRuns.push({ id: ctx.messageId, parts: (await ctx.parts()).map(({ state }) => state) });
    }, { allowFailedParts: true });
    // No worker runs before the import, so the timers stay in the companion even once they are due.
    const part = (name: string, customer: number) => (
      { ...delayedPart(customer), data: { name, customer }, delayMs: 2_000 }
    );
    const ownParts = [part("own-1", 7), part("own-2", 7)];
    await jobs.publish(ZIP, { customer: 7 }, { messageId: "own", after: ownParts });
    const sharedParts = [part("shared-1", 7), part("shared-2", 8)];
    await jobs.publish(ZIP, {}, { messageId: "shared", after: sharedParts });
    const cwd = folderWithConfig(config);

    // The drop removes customer 7's own parent and its parts, and one part of the shared parent.
    await inChromium(bq, async (open) => {
      const page = await open();
      await visit(page, "messages?queue=pages&timers=true&where=data.customer:7");
      await exportAndDrop(page, link, join(cwd, FILE));
    });
    assert.equal((await jobs.status("own"))?.state, "failed");
    assert.equal((await jobs.status("shared"))?.parts?.failed, 1);

    assertExitCode(await runBq(["import", FILE, "--yes"], { cwd }));
    void bq.run({ queues: ["pages", "reports"] });
    await eventually(async () => {
      for (const id of ["own", "shared"]) assert.equal((await jobs.status(id))?.state, "done");
      assert.deepEqual(await contentsOf(bq), []);
    });
    assert.deepEqual(partRuns.sort(), ["own-1", "own-2", "shared-1", "shared-2"]);
    assert.deepEqual(parentRuns.sort((a, b) => a.id.localeCompare(b.id)), [
      { id: "own", parts: ["done", "done"] },
      { id: "shared", parts: ["done", "done"] },
    ]);
  });
}

testOnBothCompanions(
  "a drop's plan says which parents start, and links to their Cancel",
  async (bq) => {
    const ran: string[] = [];
    const jobs = new Jobs(bq);
    jobs.handle(ZIP, (_, { messageId }) => void ran.push(messageId), { allowFailedParts: true });
    const parents = [
      { messageId: "dropped", customer: 7, after: [delayedPart(7)] },
      { messageId: "starts", customer: 8, after: [delayedPart(7)] },
      { messageId: "unwanted", customer: 8, after: [delayedPart(7)] },
      { messageId: "waits", customer: 8, after: [delayedPart(7), delayedPart(8)] },
    ];
    for (const { customer, ...options } of parents) await jobs.publish(ZIP, { customer }, options);

    await inChromium(bq, async (open) => {
      const page = await open({ viewport: { width: 375, height: 700 } });
      const planDrop = async (): Promise<void> => {
        await visit(page, "messages?queue=pages&timers=true&where=data.customer:7");
        await page.getByRole("button", { name: "Drop matches" }).click();
      };
      await planDrop();
      await page.getByText(/marked as failed and will not start: 'dropped' on 'reports'\./)
        .waitFor();
      await page.getByText(/start immediately: ('(starts|unwanted)' on 'reports'[,.] ?){2}$/)
        .waitFor();
      await page.getByText(/nothing else to wait for: 'waits' on 'reports'\./).waitFor();
      const links = await page.getByRole("link", { name: /^Cancel ./ }).allInnerTexts();
      assert.deepEqual(links.sort(), ["Cancel starts", "Cancel unwanted", "Cancel waits"]);
      await assertAccessible(page);

      await page.getByRole("link", { name: "Cancel unwanted" }).click();
      await page.getByRole("button", { name: "Cancel the job" }).click();
      await page.locator(".chip").getByText("cancelled").first().waitFor();
      await planDrop();
      await page.getByText(/start immediately: 'starts' on 'reports'\./).waitFor();
      await page.getByRole("button", { name: /^Drop \d+/ }).click();
      await page.getByRole("heading", { name: "Done", exact: true }).waitFor();
    });

    await consumeUntil(bq, "starts", "done");
    assert.deepEqual(ran, ["starts"]);
    assert.equal((await jobs.status("dropped"))?.state, "failed");
    assert.equal((await jobs.status("waits"))?.state, "waiting");
  },
);
