/**
 * Tests the browser's own Back and Forward buttons on the inspector's pages (`cli/inspector/`).
 *
 * Run it with `deno task test node -- <file>`, because on Deno Playwright needs every permission.
 *
 * @module
 * @level long
 * @browser
 */

import assert from "node:assert/strict";
import { absentChromium } from "../../fixtures/brokers/chromium.ts";
import { inChromium } from "./browser.ts";
import { test, Visit } from "./site.ts";

test("the Back button returns to a rejected edit and to a form's error", async () => {
  const visit = new Visit();
  await visit.fail(3);
  await inChromium(visit.bq, async (open) => {
    const page = await open();
    await page.getByRole("link", { name: "3 dead letters of orders" }).click();
    await page.getByRole("link", { name: "Dead letters", exact: true }).click();
    await page.getByRole("button", { name: "Drop selected" }).click();
    await page.getByText("no dead letter is selected").waitFor();
    await page.getByRole("link", { name: "Back to the dead letters" }).click();
    await page.waitForURL(/dead=true#results$/);
    const list = page.url();
    await page.goBack();
    await page.getByText("no dead letter is selected").waitFor();
    await page.goForward();

    await page.getByRole("link", { name: "Edit all" }).click();
    await page.getByLabel("Patch").fill("{ broken");
    await page.getByRole("button", { name: "Show the plan" }).click();
    await page.getByRole("alert").waitFor();
    await page.getByLabel("Patch").fill('{ "shop": 9 }');
    await page.getByRole("button", { name: "Show the plan" }).click();
    await page.getByText("Nothing has changed yet").waitFor();
    await page.goBack();
    await page.getByRole("alert").waitFor();
    await page.getByRole("link", { name: "Cancel" }).click();
    await page.waitForURL(list);

    // The current tab differs from the page's address at most in its anchor, yet it reloads.
    await visit.fail(1);
    await page.getByRole("link", { name: "Dead letters", exact: true }).click();
    await page.getByRole("heading", { name: "4 dead letters" }).waitFor();
    assert.equal(page.url(), list);
  });
}, { ignore: await absentChromium(), sanitize: false });
