/**
 * Tests in Chromium what the inspector says about parents, parts, retries, results and the outbox.
 * Each test runs with a companion on Redis, and with one on PostgreSQL.
 *
 * Run it with `deno task test node -- <file>`, because on Deno Playwright needs every permission.
 *
 * @module
 * @level long
 * @browser
 */

import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { Jobs } from "@bq/core/jobs";
import { cancelJob, findJob, planRedrive, planRetryJobs } from "@bq/core/operations";
import { Outbox, OutboxRelay, postgresStore } from "@bq/core/outbox";
import { mapProvider } from "@bq/core/schema";
import assert from "node:assert/strict";
import type pg from "pg";
import type { Page } from "playwright-core";
import { assertExitCode, folderWithConfig, runBq } from "../command.ts";
import { assertAccessible, inChromium } from "./browser.ts";
import { consumeUntil, testOnBothCompanions, visit } from "./both_companions.ts";

const ZIP = "urn:shop:reports:zip";
const CHAPTER = "urn:shop:reports:chapter";
const PAGE = "urn:shop:reports:page";
const HOUR_MS = 3_600_000;
const PHONE = { viewport: { width: 375, height: 700 } };
async function search(page: Page, id: string): Promise<void> {
  await page.locator("header input[name=id]").fill(id);
  await page.keyboard.press("Enter");
}

async function commitJob(jobs: Jobs, pool: pg.Pool, messageId: string): Promise<void> {
  const transaction = await pool.connect();
  try {
    await transaction.query("BEGIN");
    await jobs.publish(PAGE, {}, { messageId, transaction });
    await transaction.query("COMMIT");
  } finally {
    transaction.release();
  }
}

testOnBothCompanions("the pages say what a cancel does to a parent and its parts", async (bq) => {
  const jobs = new Jobs(bq).handle(ZIP, () => {}).handle(PAGE, () => {});
  const part = { message: PAGE, data: {}, delayMs: HOUR_MS };
  await jobs.publish(ZIP, {}, { messageId: "zip-1", after: [part, part] });
  const [first, second] = (await findJob(bq, "zip-1"))!.otherParts!;

  await inChromium(bq, async (open) => {
    const page = await open(PHONE);
    await visit(page, "messages?queue=reports&timers=true");
    await page.getByText("Parent job: 0 of 2 parts finished.").waitFor();
    assert.equal(await page.getByText("Part of zip-1.").count(), 2);
    await assertAccessible(page);

    await visit(page, `cancel?id=${first!.id}`);
    await page.getByText("a part of 'zip-1', which will still start").waitFor();
    await page.getByRole("button", { name: "Cancel the job" }).click();
    await page.locator(".chip").getByText("cancelled").waitFor();
    await visit(page, `cancel?id=${second!.id}`);
    await page.getByText("last unfinished part of 'zip-1', which will then start").waitFor();
    await assertAccessible(page);

    await page.getByRole("link", { name: "Open the parent" }).click();
    await page.getByRole("link", { name: "Cancel job" }).click();
    await page.getByRole("button", { name: "Cancel the job" }).click();
    await page.getByText("2 of 2 parts cancelled").waitFor();
    await page.getByRole("heading", { name: "2 cancelled parts" }).waitFor();
    await assertAccessible(page);

    await visit(page, "messages?queue=reports&timers=true");
    // Only the part that was cancelled by itself has lost its timer.
    assert.equal(await page.getByText("Cancelled, so it will not run").count(), 1);
    await page.getByRole("button", { name: /^Send all/ }).click();
    await page.getByText("This plan sends the timers of cancelled jobs").waitFor();
  });
});

testOnBothCompanions("a nested parent needs a retry after its parts had theirs", async (bq) => {
  let isBroken = true;
  const jobs = new Jobs(bq).handle(ZIP, () => {}).handle(PAGE, () => {
    if (isBroken) throw new Error("no fonts");
  });
  jobs.handle(CHAPTER, () => {}, { after: () => [{ message: PAGE, data: {} }] });
  await jobs.publish(ZIP, {}, { messageId: "book", after: [{ message: CHAPTER, data: {} }] });
  await consumeUntil(bq, "book", "failed");
  const chapterId = (await findJob(bq, "book"))!.failedParts![0]!.id;
  const pageId = (await findJob(bq, chapterId))!.failedParts![0]!.id;

  await inChromium(bq, async (open) => {
    const page = await open();
    await visit(page, `jobs?id=${chapterId}`);
    await page.getByText(`its part '${pageId}' has failed`).waitFor();
    isBroken = false;
    await (await planRetryJobs(bq, { id: pageId })).apply();
    await consumeUntil(bq, pageId, "done");
    for (const id of [chapterId, "book"]) {
      await visit(page, `jobs?id=${id}`);
      await page.getByText("This job itself needs a retry").waitFor();
      assert.equal(await page.getByText(`'${pageId}' has failed`).count(), 0);
    }
  });
});

testOnBothCompanions("a retrying job shows when its next attempt is due", async (bq) => {
  const options = { maxAttempts: 2, retry: { baseMs: 2.5 * HOUR_MS, maxMs: 0 } };
  const jobs = new Jobs(bq).handle(PAGE, () => Promise.reject(new Error("no fonts")), options);
  await jobs.publish(PAGE, {}, { messageId: "page-1" });
  await consumeUntil(bq, "page-1", "retrying");

  await inChromium(bq, async (open) => {
    const page = await open(PHONE);
    await visit(page, "jobs?state=retrying");
    await page.getByText("next due in 2 h").waitFor();
    await assertAccessible(page);
    await page.getByRole("link", { name: "page-1" }).click();
    await page.getByText("Next attempt").waitFor();
    await page.getByText("UTC, in 2 h").waitFor();
  });
});

testOnBothCompanions("large encrypted results are marked, and mostly left unread", async (bq) => {
  const schema = { type: "object", properties: { email: { "x-gdpr-sensitive": true } } };
  const cipher = new AesGcmCipher(new Uint8Array(32));
  bq.use(gdpr({ schemas: mapProvider({ [PAGE]: schema }), cipher }));
  const jobs = new Jobs(bq).handle(ZIP, () => {}).handle(PAGE, ({ fail }) => {
    if (fail) throw new Error("no fonts");
    return "x".repeat(1_048_000);
  });
  const part = { message: PAGE, data: { email: "ada@example.com" } };
  const after = [...Array(8).fill(part), { message: PAGE, data: { fail: true } }];
  await jobs.publish(PAGE, part.data, { messageId: "page-1" });
  await jobs.publish(ZIP, {}, { messageId: "zip-1", after });
  await consumeUntil(bq, "zip-1", "failed");

  await inChromium(bq, async (open) => {
    const page = await open(PHONE);
    await visit(page, "jobs?state=done");
    await page.getByRole("link", { name: "page-1" }).click();
    await page.getByText("[encrypted]").waitFor();
    assert.ok((await page.content()).length < 50_000);

    await visit(page, "jobs?id=zip-1");
    await page.getByText("this page has not read 6 finished parts").waitFor();
    await page.getByText("no fonts").waitFor();
    await assertAccessible(page);
    await page.getByRole("link", { name: "Read all parts" }).click();
    await page.waitForURL(/parts=all/);
    await page.getByText("no fonts").waitFor();
    assert.equal(await page.getByText("has not read").count(), 0);
  });
});

testOnBothCompanions("a job that waits in the outbox is found by its id", async (bq, pool) => {
  const outbox = postgresStore(pool);
  await outbox.migrate();
  const jobs = new Jobs(bq, { outbox: new Outbox(bq, outbox) }).handle(PAGE, () => {});
  await commitJob(jobs, pool, "page-1");
  assert.equal(await findJob(bq, "page-1", { outbox, queues: ["mail"] }), undefined);

  await inChromium(bq, async (open) => {
    const page = await open();
    await search(page, "page-1");
    await page.getByText("waits in the outbox").waitFor();
    assert.equal(await page.getByRole("link", { name: "Search for its messages" }).count(), 0);
    await assertAccessible(page);

    await new OutboxRelay(bq, outbox).drain();
    await consumeUntil(bq, "page-1", "done");
    await page.locator(".chip").getByText("done").waitFor();
    await page.getByRole("link", { name: "Search for its messages" }).waitFor();
  }, { outbox });
});

testOnBothCompanions(
  "a job that is cancelled in the outbox never runs",
  async (bq, pool, config) => {
    const outbox = postgresStore(pool);
    await outbox.migrate();
    const ran: string[] = [];
    const jobs = new Jobs(bq, { outbox: new Outbox(bq, outbox) });
    jobs.handle(PAGE, (_, { messageId }) => void ran.push(messageId));
    for (const id of ["by-page", "by-command", "kept"]) await commitJob(jobs, pool, id);

    await inChromium(bq, async (open) => {
      const page = await open();
      await visit(page, "jobs?id=by-page");
      await assertAccessible(page);
      await page.getByRole("link", { name: "Cancel job" }).click();
      await page.getByRole("button", { name: "Cancel the job" }).click();
      await page.locator(".chip").getByText("cancelled").waitFor();
    }, { outbox });

    const cwd = folderWithConfig({ ...config, outbox });
    const shown = assertExitCode(await runBq(["jobs", "show", "by-command"], { cwd }));
    assert.match(shown.stdout, /waits in the outbox/);
    assertExitCode(await runBq(["jobs", "cancel", "by-command", "--yes"], { cwd }));
    assertExitCode(await runBq(["jobs", "cancel", "kept", "--dry-run"], { cwd }));
    assert.equal(await cancelJob(bq, "kept", { outbox, queues: ["mail"] }), false);

    await new OutboxRelay(bq, outbox).drain();
    await consumeUntil(bq, "kept", "done");
    assert.deepEqual(ran, ["kept"]);
    assert.equal((await jobs.status("by-command"))?.state, "cancelled");
  },
);

testOnBothCompanions(
  "a parent's retry says to wait for its redriven parts",
  async (bq, _, config) => {
    let isBroken = true;
    const rendered: unknown[] = [];
    const jobs = new Jobs(bq).handle(ZIP, () => {}).handle(PAGE, ({ n }) => {
      if (isBroken) throw new Error("no fonts");
      rendered.push(n);
    });
    const after = [1, 2, 3].map((n) => ({ message: PAGE, data: { n } }));
    await jobs.publish(ZIP, {}, { messageId: "zip-1", after });
    await consumeUntil(bq, "zip-1", "failed");
    await bq.consume({ waitMs: 0 });
    isBroken = false;
    // No worker runs, so the parts stay queued.
    await (await planRedrive(bq, "reports.dlq", { where: `urn=${PAGE}` })).apply();

    const advice = /no dead letter to retry for 3 of the failed parts.*may still be queued/;
    const cwd = folderWithConfig(config);
    const { stdout, stderr } = await runBq(["jobs", "retry", "zip-1", "--dry-run"], { cwd });
    assert.match(stdout + stderr, advice);
    assert.doesNotMatch(stdout + stderr, /publish the job/i);
    await inChromium(bq, async (open) => {
      const page = await open();
      await visit(page, "jobs?id=zip-1");
      await page.getByRole("button", { name: "Retry" }).click();
      await page.getByText(advice).waitFor();
      assert.doesNotMatch(await page.innerText("main"), /publish the job/i);
      await assertAccessible(page);

      // Follow the advice: let the parts run, and then retry the parent.
      await bq.consume({ waitMs: 0 });
      await visit(page, "jobs?id=zip-1");
      await page.getByRole("button", { name: "Retry" }).click();
      await page.getByRole("button", { name: "Retry 1 job" }).click();
      await page.getByRole("heading", { name: "Done" }).waitFor();
    });
    await consumeUntil(bq, "zip-1", "done");
    assert.deepEqual(rendered.toSorted(), [1, 2, 3]);
  },
);
