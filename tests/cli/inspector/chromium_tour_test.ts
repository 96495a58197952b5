/**
 * Every page in Chromium: both themes, a phone, the keyboard, no scripts, and a broker that goes away.
 * Run it with `deno task test node22 -- <file>`: on Deno, Playwright needs every permission.
 *
 * @module
 * @level long
 * @browser
 */

import { ConnectionError } from "@bq/core";
import assert from "node:assert/strict";
import { startDemo } from "../../../cli/inspector/demo.ts";
import { absentChromium } from "../../fixtures/brokers/chromium.ts";
import { assertAccessible, inChromium } from "./browser.ts";
import { test, URN, Visit } from "./site.ts";

const options = { ignore: await absentChromium(), sanitize: false };

const WINDOWS = [
  { colorScheme: "light", viewport: { width: 1280, height: 800 } },
  { colorScheme: "dark", viewport: { width: 360, height: 740 } },
] as const;

for (const window of WINDOWS) {
  test(
    `axe finds nothing on any page: ${window.colorScheme}, ${window.viewport.width} px`,
    async () => {
      const demo = await startDemo();
      await inChromium(demo.bq, async (open) => {
        const page = await open(window);
        const step = async (
          role: "link" | "button",
          name: string | RegExp,
          shows: string | RegExp,
        ) => {
          await page.getByRole(role, { name, exact: true }).first().click();
          await page.getByRole("heading", { name: shows }).first().waitFor();
          await assertAccessible(page);
        };
        await assertAccessible(page);
        await step("link", /dead letters of emails/, "No dead letters");
        await step("link", "Queues", "Queues");
        await step("link", /dead letters of shipping/, /1 cause/);
        await step("link", /Unknown carrier/, /dead letters$/);
        await step("link", "Show newest first", /dead letters$/);
        await page.getByRole("checkbox").first().check();
        await step("button", "Redrive selected", "Redrive 1 dead letter");
        await page.getByLabel("Another target").fill("shiping");
        await page.getByRole("button", { name: "Plan with this target" }).click();
        await page.getByText("The nearest name is 'shipping'").waitFor();
        await assertAccessible(page);
        await step("link", "Cancel", /1 cause/);
        await step("link", /Unknown carrier/, /dead letters$/);
        await step("link", "urn:shop:shipping:book", "Exact bytes");
        await step("link", "Edit", "Edit and send again");
        const editor = page.getByLabel("Data");
        await editor.fill((await editor.inputValue()).replace("owl", "post"));
        await step("button", "Show the plan", "Nothing has changed yet");
        await step("button", "Edit and send 1 dead letter", "Done");
        await step("link", "Workers", "Workers");
        await step("link", "Pause emails", "Pause emails");
        await step("button", "Pause now", "Workers");
        await step("link", "emails", "emails");
        await step("link", "Timers", /timers$/);
        await step("button", "Send all now", "Nothing has changed yet");
      }).finally(demo.stop);
    },
    options,
  );
}

test("the keyboard filters, and live numbers leave the focus where it is", async () => {
  const visit = new Visit();
  await visit.fail(4);
  await inChromium(visit.bq, async (open) => {
    const page = await open({ colorScheme: "light" });
    await page.keyboard.press("Tab");
    assert.equal(await page.locator(":focus").textContent(), "Skip to the content");
    await page.getByRole("link", { name: /dead letters of orders/ }).focus();
    await visit.bq.publish(URN, {});
    await page.getByRole("img", { name: /Ready messages over the last [^,]+, peaking at 1$/ })
      .waitFor();
    await page.keyboard.press("Enter");
    await page.getByRole("heading", { name: "4 dead letters" }).waitFor();
    await page.keyboard.press("/");
    await page.keyboard.type("data.shop:7\n");
    await page.getByRole("heading", { name: "2 dead letters" }).waitFor();
    // A navigation that never ends leaves the page in its loading state.
    await page.evaluate("addEventListener('submit', (event) => event.preventDefault())");
    await page.getByRole("button", { name: "Filter" }).press("Enter");
    await page.getByRole("status").getByText("Loading…").waitFor();
    await page.getByRole("button", { name: /light and dark/ }).press("Enter");
    await page.reload();
    assert.equal(await page.evaluate("getComputedStyle(document.body).colorScheme"), "dark");
  });
}, options);

test("an update that arrives during a click does not swallow it", async () => {
  const visit = new Visit();
  await visit.fail(4);
  await inChromium(visit.bq, async (open) => {
    const page = await open();
    await page.getByRole("link", { name: /dead letters of orders/ }).hover();
    await page.mouse.down();
    // This stands for a request that was sent before the press. The mark makes the parts differ.
    await page.evaluate(`for (const link of document.links) link.dataset.old = "";
      refresh()`);
    await page.mouse.up();
    await page.getByRole("heading", { name: "4 dead letters" }).waitFor();
  });
}, options);

for (const javaScriptEnabled of [true, false]) {
  test(
    `progress becomes a report by itself, ${javaScriptEnabled ? "with" : "without"} scripts`,
    async () => {
      const visit = new Visit();
      await visit.fail(4);
      await inChromium(visit.bq, async (open) => {
        const page = await open({ javaScriptEnabled });
        await page.getByRole("link", { name: /dead letters of orders/ }).click();
        await page.getByRole("button", { name: "Drop all" }).click();
        await page.getByLabel("At most").fill("2");
        await page.getByRole("button", { name: "Drop 4 dead letters" }).click();
        await page.getByRole("heading", { name: "Done" }).waitFor();
      });
      assert.deepEqual(await visit.bodies("orders.dlq"), []);
    },
    options,
  );
}

test("a page says that the broker is down, and recovers by itself", async () => {
  const visit = new Visit();
  await visit.bq.publish(URN, {});
  await inChromium(visit.bq, async (open) => {
    const page = await open();
    const { transport } = visit.bq;
    const size = transport.size!;
    transport.size = () => Promise.reject(new ConnectionError("Cannot connect: refused"));
    await page.getByText(/out of date.*refused/).waitFor();
    await page.reload();
    await page.getByRole("heading", { name: "The broker cannot be reached" }).waitFor();
    await assertAccessible(page);
    transport.size = size;
    await page.getByRole("heading", { name: "Queues" }).waitFor();
  });
}, options);
