/**
 * Tests the inspector (`cli/inspector/`) in Chromium on real servers: RabbitMQ, where browsing
 * needs the user's confirmation, and a PostgreSQL _companion_, the store for jobs and timers.
 *
 * Run it with `deno task test node -- <file>`, because on Deno Playwright needs every permission.
 *
 * @module
 * @level long
 * @browser
 */

import { memory } from "@bq/core";
import { companionAdmin, sqlCompanion } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { search } from "@bq/core/operations";
import { pgExecutor } from "@bq/core/sql";
import { rabbitmq } from "@bq/rabbitmq";
import assert from "node:assert/strict";
import pg from "pg";
import { absentChromium } from "../../fixtures/brokers/chromium.ts";
import { absentRabbitmq, absentSql, startRabbitmq, startSql } from "../../fixtures/brokers/mod.ts";
import { eventually } from "../../fixtures/harness.ts";
import { assertAccessible, inChromium } from "./browser.ts";
import { test, URN, Visit } from "./site.ts";

const MAIL = "urn:shop:mail:send";
const DAY_MS = 86_400_000;

test(
  "on RabbitMQ, a user browses the dead letters, filters them, and redrives the matches",
  async () => {
    const broker = await startRabbitmq({ own: true });
    const { bq } = new Visit({}, rabbitmq(broker.url));
    const shopsOn = async (queue: string) =>
      (await Array.fromAsync(search(bq, queue, { receive: true }))).map(({ data }) => data!.shop);
    try {
      for (const [n, shop] of [7, 8, 7].entries()) await bq.publish(URN, { n, shop });
      await bq.consume({ maxMessages: 3 });

      await inChromium(bq, async (open) => {
        const page = await open();
        await page.getByRole("link", { name: "3 dead letters of orders" }).click();
        await page.getByText("browsing requires receiving the messages").waitFor();
        await assertAccessible(page);
        await page.getByRole("button", { name: "Browse now" }).click();
        await page.getByRole("heading", { name: "3 dead letters" }).waitFor();

        await page.keyboard.press("/");
        await page.keyboard.type("data.shop:7\n");
        // The consent lasts for the visit, so the filter does not ask again.
        await page.getByRole("heading", { name: "2 dead letters" }).waitFor();
        await assertAccessible(page);

        await page.getByRole("button", { name: "Redrive matches" }).click();
        await page.getByRole("button", { name: "Redrive 2 dead letters" }).click();
        await page.getByRole("heading", { name: "Done", exact: true }).waitFor();
      });
      assert.deepEqual(await shopsOn("orders"), [7, 7]);
      assert.deepEqual(await shopsOn("orders.dlq"), [8]);
    } finally {
      await bq.close();
      await broker.stop();
    }
  },
  { ignore: await absentChromium() || await absentRabbitmq({ own: true }), sanitize: false },
);

test("with a PostgreSQL companion, a user retries a job and drops a timer", async () => {
  const database = await startSql("postgres");
  const pool = new pg.Pool({ connectionString: database.url, max: 4 });
  const { bq } = new Visit({}, memory(), { companion: sqlCompanion(pgExecutor(pool)) });
  try {
    let runs = 0;
    const jobs = new Jobs(bq).handle(MAIL, () => {
      if (++runs === 1) throw new Error("no mail server");
    });
    const consumeUntil = (state: string) =>
      eventually(async () => {
        await bq.consume({ waitMs: 0 });
        assert.equal((await jobs.status("invoice-7"))?.state, state);
      });
    await jobs.publish(MAIL, {}, { messageId: "invoice-7" });
    await consumeUntil("failed");
    for (const days of [1, 2]) {
      const options = { messageId: `reminder-${days}`, delayMs: days * DAY_MS, cancelable: true };
      await bq.publish(URN, {}, options);
    }

    await inChromium(bq, async (open) => {
      const page = await open();
      const home = page.url();
      await page.getByRole("link", { name: "Jobs" }).click();
      await page.getByRole("link", { name: "Failed", exact: true }).click();
      await page.getByRole("link", { name: "invoice-7" }).click();
      await page.getByRole("button", { name: "Retry", exact: true }).click();
      await page.getByRole("button", { name: "Retry 1 job" }).click();
      await page.getByText("1 of 1 retried.").waitFor();
      await consumeUntil("done");

      await page.goto(new URL("messages?queue=orders&timers=true", home).href);
      await page.getByRole("checkbox").first().check();
      await page.getByRole("button", { name: "Drop selected" }).click();
      await page.getByRole("button", { name: "Drop 1 timer" }).click();
      await page.getByRole("heading", { name: "Done", exact: true }).waitFor();
    });
    assert.equal(runs, 2);
    const timers = await Array.fromAsync((await companionAdmin(bq)).timers("orders"));
    const ids = timers.map(({ body }) => JSON.parse(new TextDecoder().decode(body)).meta.id);
    assert.deepEqual(ids, ["reminder-2"]);
  } finally {
    await bq.close();
    await pool.end();
    await database.stop();
  }
}, { ignore: await absentChromium() || await absentSql("postgres"), sanitize: false });
