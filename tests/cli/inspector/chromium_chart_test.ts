/**
 * Tests in Chromium the layout of the depth chart (`depthChart` in `cli/inspector/views/`).
 *
 * Run it with `deno task test node -- <file>`, because on Deno Playwright needs every permission.
 *
 * @module
 * @level long
 * @browser
 */

import assert from "node:assert/strict";
import { absentChromium } from "../../fixtures/brokers/chromium.ts";
import { test } from "../../fixtures/harness.ts";
import { Crew } from "../crew.ts";
import { publish, startCapped } from "../waiting.ts";
import { assertAccessible, inChromium } from "./browser.ts";

/** Gives the first chart the label that it has after a while, and measures the gap to "now". */
const MEASURE_GAP = `(() => {
  const [start, end] = document.querySelector(".scaled .ticks").children;
  start.textContent = "10 min ago";
  return end.getBoundingClientRect().left - start.getBoundingClientRect().right;
})()`;

test("the depth chart's time labels stay apart beside a long status", async () => {
  const crew = new Crew();
  try {
    await publish(crew, "reports", 42, { customer: "acme" });
    startCapped(crew);
    await inChromium(crew.client(), async (open) => {
      for (const width of [1_280, 900, 390]) {
        const page = await open({ viewport: { width, height: 800 } });
        await page.getByText("One key is at its cap").first().waitFor();

        const gap = Number(await page.evaluate(MEASURE_GAP));

        // A space between words is about 3 px wide in this font.
        assert.ok(gap >= 8, `the labels are ${gap} px apart in a window of ${width} px`);
        await assertAccessible(page);
      }
    });
  } finally {
    await crew.close();
  }
}, { ignore: await absentChromium(), sanitize: false });
