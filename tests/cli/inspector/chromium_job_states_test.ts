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

import { BabelQueue } from "@bq/core";
import { sqlCompanion } from "@bq/core/companion";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { Jobs } from "@bq/core/jobs";
import { findJob, planRetryJobs } from "@bq/core/operations";
import { Outbox, OutboxRelay, postgresStore } from "@bq/core/outbox";
import { mapProvider } from "@bq/core/schema";
import { pgExecutor } from "@bq/core/sql";
import { redis } from "@bq/redis";
import assert from "node:assert/strict";
import pg from "pg";
import type { Page } from "playwright-core";
import { absentChromium } from "../../fixtures/brokers/chromium.ts";
import { absentRedis, absentSql, startRedis, startSql } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { assertAccessible, inChromium } from "./browser.ts";

const ZIP = "urn:shop:reports:zip";
const CHAPTER = "urn:shop:reports:chapter";
const PAGE = "urn:shop:reports:page";
const HOUR_MS = 3_600_000;
const PHONE = { viewport: { width: 375, height: 700 } };
const SKIP = await absentChromium() || await absentRedis() || await absentSql("postgres");

function testOnBothCompanions(
  name: string,
  run: (bq: BabelQueue, pool: pg.Pool) => Promise<void>,
): void {
  for (const store of ["Redis", "PostgreSQL"]) {
    test(`${name} (${store} companion)`, async () => {
      const [broker, database] = await Promise.all([startRedis(), startSql("postgres")]);
      const pool = new pg.Pool({ connectionString: database.url, max: 4 });
      const bq = new BabelQueue(redis(broker.url), {
        queue: "reports",
        maxAttempts: 1,
        deadLetter: true,
        companion: store === "Redis" ? true : sqlCompanion(pgExecutor(pool)),
        onEvent(): void {},
      });
      try {
        await run(bq, pool);
      } finally {
        await bq.close();
        await pool.end();
        await Promise.all([broker.stop(), database.stop()]);
      }
    }, { ignore: SKIP, sanitize: false });
  }
}

async function visit(page: Page, path: string): Promise<void> {
  await page.goto(new URL(path, page.url()).href);
}

async function search(page: Page, id: string): Promise<void> {
  await page.locator("header input[name=id]").fill(id);
  await page.keyboard.press("Enter");
}

function consumeUntil(bq: BabelQueue, id: string, state: string): Promise<unknown> {
  return eventually(async () => {
    await bq.consume({ waitMs: 0 });
    assert.equal((await findJob(bq, id, { skipLargeParts: true }))?.state, state);
  });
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
  const transaction = await pool.connect();
  try {
    await transaction.query("BEGIN");
    await jobs.publish(PAGE, {}, { messageId: "page-1", transaction });
    await transaction.query("COMMIT");
  } finally {
    transaction.release();
  }
  assert.equal(await findJob(bq, "page-1", { outbox, queues: ["mail"] }), undefined);

  await inChromium(bq, async (open) => {
    const page = await open();
    await search(page, "page-1");
    await page.getByText("waits in the outbox").waitFor();
    await visit(page, "cancel?id=page-1");
    await page.getByText("it is still in the outbox").waitFor();
    await visit(page, "jobs?id=page-1");
    await page.getByText("waits in the outbox").waitFor();
    assert.equal(await page.getByRole("link", { name: "Cancel job" }).count(), 0);
    await assertAccessible(page);

    await new OutboxRelay(bq, outbox).drain();
    await consumeUntil(bq, "page-1", "done");
    await page.locator(".chip").getByText("done").waitFor();
  }, { outbox });
});
