/**
 * Tests the main path through the inspector (`cli/inspector/`) in Chromium: from the URL that
 * `bq serve` prints to a redriven message.
 *
 * Run it with `deno task test node -- <file>`, because on Deno Playwright needs every permission.
 *
 * @module
 * @level short
 * @browser
 */

import assert from "node:assert/strict";
import { absentChromium } from "../../fixtures/brokers/chromium.ts";
import { assertAccessible, inChromium } from "./browser.ts";
import { test, URN, Visit } from "./site.ts";

test("a user can click from the overview to a dead letter, and redrive it", async () => {
  const visit = new Visit();
  await visit.fail(3);
  await inChromium(visit.bq, async (open) => {
    const page = await open();
    // The server exchanges the token for a cookie, and redirects to a URL without it.
    assert.doesNotMatch(page.url(), /token/);
    await page.getByRole("link", { name: "3 dead letters of orders" }).click();
    await page.getByRole("link", { name: /Query timeout/ }).waitFor();
    await assertAccessible(page);
    await page.getByRole("link", { name: /Query timeout/ }).click();
    await page.getByRole("link", { name: URN }).first().click();
    await page.getByRole("button", { name: "Redrive", exact: true }).click();
    await page.getByRole("button", { name: "Redrive 1 dead letter" }).click();
    await page.getByRole("heading", { name: "Done" }).waitFor();
  });
  assert.equal((await visit.bodies("orders")).length, 1);
}, { ignore: await absentChromium(), sanitize: false });
