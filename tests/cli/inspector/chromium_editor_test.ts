/**
 * Tests the inspector's editor, and where a list is scrolled to after a click, in Chromium.
 *
 * Run it with `deno task test node -- <file>`, because on Deno Playwright needs every permission.
 *
 * @module
 * @level short
 * @browser
 */

import { AesGcmCipher, gdpr, unprotect } from "@bq/core/gdpr";
import { mapProvider } from "@bq/core/schema";
import { memory } from "@bq/core";
import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import { absentChromium } from "../../fixtures/brokers/chromium.ts";
import { assertAccessible, inChromium } from "./browser.ts";
import { test, URN, Visit } from "./site.ts";

const BROWSER = { ignore: await absentChromium(), sanitize: false };
const PHONE = { width: 390, height: 700 };
const DESKTOP = { width: 1280, height: 800 };

async function openCauses(page: Page): Promise<void> {
  await page.getByRole("link", { name: "orders", exact: true }).click();
  await page.getByRole("link", { name: "Causes" }).click();
}

test("items that are swapped in the editor keep their encrypted fields", async () => {
  const cipher = new AesGcmCipher(new Uint8Array(32));
  const item = { properties: { email: { "x-gdpr-sensitive": true } } };
  const schema = { properties: { to: { items: item } } };
  const visit = new Visit();
  visit.bq.use(gdpr({ cipher, schemas: mapProvider({ [URN]: schema }) }));
  const ada = { name: "Ada", email: "ada@example.com" };
  const bob = { name: "Bob", email: "bob@example.com" };
  await visit.fail(1, { to: [ada, bob] });

  await inChromium(visit.bq, async (open) => {
    const page = await open({ viewport: PHONE });
    await openCauses(page);
    await page.locator(".cause .title").click();
    await page.getByRole("link", { name: URN }).click();
    await page.getByText("is a guess").waitFor();
    await assertAccessible(page);
    await page.getByRole("link", { name: "Edit" }).click();
    const editor = page.getByLabel("Data");
    const shown = await editor.inputValue();

    // A refused edit returns to the editor, with the typed text.
    const overwritten = shown.replace("[encrypted 2]", "eve@example.com");
    await editor.fill(overwritten);
    await page.getByRole("button", { name: "Show the plan" }).click();
    await page.getByRole("alert").getByText("data.to.1.email is encrypted").waitFor();
    assert.equal(await editor.inputValue(), overwritten);

    const data = JSON.parse(shown);
    data.to.reverse()[0].name = "Robert";
    await editor.fill(JSON.stringify(data));
    await page.getByRole("button", { name: "Show the plan" }).click();
    await page.locator(".differences li", { hasText: /data.to.0.name\s+"Ada"\s+→\s+"Robert"/ })
      .waitFor();
    await assertAccessible(page);
    await page.getByRole("button", { name: "Edit and send 1 dead letter" }).click();
    await page.getByText("1 of 1 edited and sent").waitFor();
  });

  const { data } = JSON.parse((await visit.bodies("orders"))[0]!);
  await unprotect(data, schema, cipher);
  assert.deepEqual(data.to, [{ ...bob, name: "Robert" }, ada]);
}, BROWSER);

for (const viewport of [DESKTOP, PHONE]) {
  test(
    `at ${viewport.width} px, a cause, a filter and Next page lead to a visible result`,
    async () => {
      // With a companion, the page has charts above the list.
      const visit = new Visit({}, memory(), { companion: true });
      await visit.fail(60);
      await inChromium(visit.bq, async (open) => {
        const page = await open({ viewport, javaScriptEnabled: false });
        const assertInView = async (selector: string): Promise<void> => {
          await page.waitForLoadState();
          const { y, height } = (await page.locator(selector).first().boundingBox())!;
          assert.ok(
            y >= 0 && y + height <= viewport.height,
            `${selector} is at ${y} on ${page.url()}`,
          );
        };
        const filter = async (where: string): Promise<void> => {
          await page.getByLabel("Filter", { exact: true }).fill(where);
          const loaded = page.waitForEvent("load");
          await page.getByRole("button", { name: "Filter" }).click();
          await loaded;
        };
        await openCauses(page);
        await page.locator(".cause .title").click();
        await page.getByText("First 50 dead letters").waitFor();
        await assertInView(".messages tbody tr");

        await page.getByRole("link", { name: "Next page" }).click();
        await page.getByText("Next 10 dead letters").waitFor();
        await assertInView(".messages tbody tr");

        await filter("data.shop:7");
        await assertInView(".messages tbody tr");
        // The same filter again must load the page again, and not only scroll.
        await filter("data.shop:7");

        await filter("age>soon");
        await assertInView(".filter + *");
      });
    },
    BROWSER,
  );
}
