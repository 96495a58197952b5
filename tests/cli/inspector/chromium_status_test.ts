/**
 * The first page names the cause of each incident, in Chromium.
 * Run it with `deno task test node22 -- <file>`: on Deno, Playwright needs every permission.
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
  "the first screen names each cause, and a running id can be selected and followed",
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
          assert.ok(y + height <= viewport.height, `${queue} is below the first screen`);
        }
        await assertAccessible(page);

        const home = page.url();
        for (const [queue, [label]] of Object.entries(CAUSES)) {
          await page.goto(new URL(`causes?queue=${queue}`, home).href);
          assert.match(
            await page.locator("#status").innerText(),
            new RegExp(`${label}[^]*Next step`),
          );
          assert.ok(await page.getByText("Messages per minute, last hour").isVisible());
        }
        await assertAccessible(page);
        await page.goto(home);

        await page.getByRole("link", { name: "Workers", exact: true }).click();
        const link = page.locator(".workers code a").first();
        const id = await link.innerText();
        await assertAccessible(page);
        await link.selectText();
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

test("a large count of a cause stays on one line, also on a phone", async () => {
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
        assert.equal(lines, 1);
        await assertAccessible(page);
      }
    });
  } finally {
    await crew.close();
  }
}, { ignore: await absentChromium(), sanitize: false });
