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
import { test } from "../../fixtures/harness.ts";
import { Crew } from "../crew.ts";
import { causeIncidents, CAUSES } from "../incidents.ts";
import { assertAccessible, inChromium, whileStill } from "./browser.ts";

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
          const { y, height } = (await whileStill(page, () => status.boundingBox()))!;
          assert.ok(y + height <= viewport.height, `${queue} is below the first screen`);
        }
        await assertAccessible(page);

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
