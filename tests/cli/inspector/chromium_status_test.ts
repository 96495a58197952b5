/**
 * Tests in Chromium how the inspector shows the status of queues (`cli/inspector/views/`).
 * `causeIncidents` gives four queues a problem each, and `CAUSES` has the expected texts.
 *
 * Run it with `deno task test node -- <file>`, because on Deno Playwright needs every permission.
 *
 * @module
 * @level short
 * @browser
 */

import assert from "node:assert/strict";
import { absentChromium } from "../../fixtures/brokers/chromium.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { Crew } from "../crew.ts";
import { causeIncidents, CAUSES } from "../incidents.ts";
import { ORDER } from "../shop.ts";
import { assertAccessible, inChromium, withoutLiveUpdates } from "./browser.ts";

const viewport = { width: 1280, height: 800 };

test(
  "the overview explains each incident without scrolling, and a running message's id can be selected and opened",
  async () => {
    const crew = new Crew();
    try {
      await causeIncidents(crew);
      await inChromium(crew.client(), async (open) => {
        const page = await open({ viewport });
        for (const [queue, [label, reason]] of Object.entries(CAUSES)) {
          const status = page.getByRole("row", { name: new RegExp(`^${queue}`) }).locator(".status")
            .first();
          assert.match(await status.innerText(), new RegExp(`${label}\\s+${reason}`));
          const { y, height } = (await withoutLiveUpdates(page, () => status.boundingBox()))!;
          assert.ok(
            y + height <= viewport.height,
            `the status of ${queue} ends at ${y + height} px`,
          );
        }
        await assertAccessible(page);

        // Each queue's own page repeats the status, and adds a next step and a chart.
        const overviewUrl = page.url();
        for (const [queue, [label]] of Object.entries(CAUSES)) {
          await page.goto(new URL(`causes?queue=${queue}`, overviewUrl).href);
          assert.match(
            await page.locator("#status").innerText(),
            new RegExp(`${label}[^]*Next step`),
          );
          const chart = page.getByText("Messages per minute, last hour");
          assert.ok(await chart.isVisible(), `the page of ${queue} shows no chart`);
        }
        await assertAccessible(page);
        await page.goto(overviewUrl);

        // Selecting an id pauses live updates, which would otherwise clear the selection.
        await page.getByRole("link", { name: "Workers", exact: true }).click();
        const link = page.locator(".workers code a").first();
        const id = await link.innerText();
        await assertAccessible(page);
        await withoutLiveUpdates(page, () => link.selectText());
        await page.getByText("while text is selected").waitFor();
        assert.equal(await page.evaluate("getSelection().toString()"), id);
        await link.click();
        await page.waitForURL(new RegExp(`/trace\\?id=${id}`));
      });
    } finally {
      await crew.close();
    }
  },
  { ignore: await absentChromium(), sanitize: false },
);

test("a cause's count of 1,000,000 stays on one line, even on a phone", async () => {
  const crew = new Crew();
  try {
    const bq = await crew.worker("web-1");
    await bq.publish(ORDER, { fail: true });
    await eventually(async () => assert.equal((await bq.size("orders.dlq")).ready, 1));
    await inChromium(bq, async (open) => {
      for (const width of [1280, 390]) {
        const page = await open({ viewport: { width, height: 800 } });
        await page.goto(new URL("causes?queue=orders", page.url()).href);
        const lines = await page.evaluate(`(() => {
          const count = document.querySelector(".share strong");
          count.textContent = "1,000,000";
          return count.getClientRects().length;
        })()`);
        assert.equal(lines, 1, `the count takes ${lines} lines at ${width} px`);
        await assertAccessible(page);
      }
    });
  } finally {
    await crew.close();
  }
}, { ignore: await absentChromium(), sanitize: false });
