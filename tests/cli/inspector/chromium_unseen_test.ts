/**
 * Tests in Chromium, on real servers, that the inspector does not report calm during an incident:
 * while retries wait in RabbitMQ, and while only a PostgreSQL _companion_ is down.
 *
 * Run it with `deno task test node -- <file>`, because on Deno Playwright needs every permission.
 *
 * @module
 * @level long
 * @browser
 */

import { BabelQueue, memory } from "@bq/core";
import { sqlCompanion } from "@bq/core/companion";
import { pgExecutor } from "@bq/core/sql";
import { rabbitmq } from "@bq/rabbitmq";
import assert from "node:assert/strict";
import pg from "pg";
import { absentChromium } from "../../fixtures/brokers/chromium.ts";
import { absentRabbitmq, absentSql, startRabbitmq, startSql } from "../../fixtures/brokers/mod.ts";
import { startProxy } from "../../fixtures/brokers/proxy.ts";
import { eventually } from "../../fixtures/harness.ts";
import { assertAccessible, inChromium } from "./browser.ts";
import { test, URN, Visit } from "./site.ts";

const DAY_MS = 86_400_000;

test("on RabbitMQ, a queue whose retries are waiting is not idle", async () => {
  const broker = await startRabbitmq({ own: true });
  const worker = new BabelQueue(rabbitmq(broker.url), { queue: "orders", onEvent(): void {} });
  const { bq } = new Visit({}, rabbitmq(broker.url));
  try {
    let attempts = 0;
    worker.handle(URN, () => {
      attempts++;
      throw new Error("no stock");
    });
    await worker.publishMany(Array.from({ length: 50 }, () => ({ message: URN, data: {} })));
    await inChromium(bq, async (open) => {
      const page = await open();
      const home = page.url();
      // Each message fails twice, and then waits for the second default retry: about 30 s.
      const run = worker.run({ concurrency: 10 });
      await eventually(() => assert.equal(attempts, 100));
      await eventually(async () => assert.equal((await bq.size()).delayed, 50));
      await Promise.all([worker.close(), run]);

      await page.goto(new URL("messages?queue=orders", home).href);
      assert.match(await page.locator(".tile.delayed").innerText(), /^Delayed\s+50$/i);
      assert.match(
        await page.locator("#status").innerText(),
        /50 messages are waiting for a retry/,
      );
      await page.goto(home);
      assert.match(await page.locator(".tile.delayed").innerText(), /unknown/);
      assert.match(await page.locator("#queues").innerText(), /nothing ready/);
      assert.doesNotMatch(await page.locator("main").innerText(), /idle/);
      await assertAccessible(page);
    });
  } finally {
    await Promise.all([worker.close(), bq.close()]);
    await broker.stop();
  }
}, { ignore: await absentChromium() || await absentRabbitmq({ own: true }), sanitize: false });

test("while only a PostgreSQL companion is down, every page names it", async () => {
  const database = await startSql("postgres");
  const url = new URL(database.url);
  const proxy = await startProxy(Number(url.port));
  url.port = `${proxy.port}`;
  // The outage cuts idle connections, which the pool reports as errors.
  const pool = new pg.Pool({ connectionString: url.href, max: 4 }).on("error", () => {});
  const { bq } = new Visit({}, memory(), { companion: sqlCompanion(pgExecutor(pool)) });
  try {
    const id = await bq.publish(URN, {}, { delayMs: DAY_MS, cancelable: true });
    await inChromium(bq, async (open) => {
      const page = await open();
      const home = page.url();
      await page.getByText("1 message is waiting").waitFor();

      proxy.refuse();
      await page.getByText("The companion store cannot be reached").waitFor();
      assert.match(await page.locator(".tile.delayed").innerText(), /unknown/);
      assert.doesNotMatch(await page.locator("main").innerText(), /0 queues|No queues yet/);
      await assertAccessible(page);
      const paths = ["jobs?state=failed", "messages?queue=orders&timers=true", `trace?id=${id}`];
      for (const path of paths) {
        await page.goto(new URL(path, home).href);
        await page.getByRole("heading", { name: "The companion store cannot be reached" })
          .waitFor();
      }

      await page.goto(home);
      proxy.resume();
      await page.getByText("1 message is waiting").waitFor();
      assert.doesNotMatch(await page.locator("main").innerText(), /cannot be reached/);
    });
  } finally {
    await bq.close();
    await pool.end();
    await proxy.close();
    await database.stop();
  }
}, { ignore: await absentChromium() || await absentSql("postgres"), sanitize: false });
