/**
 * Tests the inspector's search and a message's page in Chromium on RabbitMQ, which can neither list
 * its queues nor show a message without receiving it (`cli/inspector/tracing.ts`, `reading.ts`).
 *
 * Run it with `deno task test node -- <file>`, because on Deno Playwright needs every permission.
 *
 * @module
 * @level long
 * @browser
 */

import { memoryCompanion } from "@bq/core/companion";
import { rabbitmq } from "@bq/rabbitmq";
import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import { absentChromium } from "../../fixtures/brokers/chromium.ts";
import { absentRabbitmq, startRabbitmq } from "../../fixtures/brokers/mod.ts";
import { assertAccessible, inChromium } from "./browser.ts";
import { test, URN, Visit } from "./site.ts";

async function searchDeadLetters(page: Page, id: string): Promise<void> {
  await page.getByLabel("Message id or trace id").fill(id);
  await page.keyboard.press("Enter");
  await page.getByRole("button", { name: "Search the dead letters" }).click();
  await page.getByText("Last browsed").waitFor();
}

test("on RabbitMQ, the search covers known queues, and a redriven message is gone", async () => {
  const broker = await startRabbitmq({ own: true });
  const companion = memoryCompanion();
  const { bq } = new Visit({}, rabbitmq(broker.url), { queue: "default", companion });
  const orders = new Visit({}, rabbitmq(broker.url)).bq;
  const mails = new Visit({}, rabbitmq(broker.url), { queue: "mails" }).bq;
  try {
    // A plan's sample has five messages, so the last of these is not in it.
    for (let n = 1; n <= 8; n++) await orders.publish(URN, { n }, { messageId: `order-${n}` });
    await orders.consume({ maxMessages: 8 });
    await mails.publish(URN, {}, { messageId: "mail-1" });
    await mails.consume({ maxMessages: 1 });
    // The overview lists `mails` because it has a timer.
    await bq.publish(URN, {}, { queue: "mails", delayMs: 86_400_000, cancelable: true });

    await inChromium(bq, async (open) => {
      const page = await open();
      const home = page.url();
      const match = page.locator(".trace").getByRole("link", { name: URN });
      await searchDeadLetters(page, "mail-1");
      await match.waitFor();

      // Nothing has named `orders` yet.
      await page.goto(home);
      await searchDeadLetters(page, "order-8");
      await page.getByRole("heading", { name: "The search is incomplete" }).waitFor();
      await page.getByText("all other queues: this broker cannot list its queues").waitFor();

      await page.goto(new URL("causes?queue=orders", home).href);
      await searchDeadLetters(page, "order-8");
      await match.click();
      await page.getByRole("button", { name: "Redrive", exact: true }).waitFor();
      await page.getByText("Last browsed").waitFor();
      await assertAccessible(page);
      const messageUrl = page.url();

      await page.goto(new URL("causes?queue=orders", home).href);
      await page.getByRole("button", { name: "Browse now" }).click();
      await page.getByRole("button", { name: "Redrive all" }).click();
      await page.getByRole("button", { name: "Redrive 8 dead letters" }).click();
      await page.getByRole("heading", { name: "Done", exact: true }).waitFor();
      await page.goto(messageUrl);
      assert.equal(await page.getByRole("button", { name: "Redrive" }).count(), 0);
      await page.getByRole("button", { name: "Browse now" }).click();
      await page.getByText("it was handled, redriven or dropped").waitFor();
    });
  } finally {
    await Promise.all([bq.close(), orders.close(), mails.close()]);
    await broker.stop();
  }
}, { ignore: await absentChromium() || await absentRabbitmq({ own: true }), sanitize: false });
