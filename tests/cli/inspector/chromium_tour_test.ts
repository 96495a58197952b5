/**
 * Tests the inspector's pages and their script (`cli/inspector/views/` and `assets/`) in Chromium:
 * accessibility in both themes and on a phone, keyboard use, live updates, and a broker outage.
 *
 * Run it with `deno task test node -- <file>`, because on Deno Playwright needs every permission.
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
    `every page is accessible: ${window.colorScheme}, ${window.viewport.width} px`,
    async () => {
      const demo = await startDemo();
      await inChromium(demo.bq, async (open) => {
        const page = await open(window);
        const clickAndAssertAccessible = async (
          role: "link" | "button",
          name: string | RegExp,
          expectedHeading: string | RegExp,
        ) => {
          await page.getByRole(role, { name, exact: true }).first().click();
          await page.getByRole("heading", { name: expectedHeading }).first().waitFor();
          await assertAccessible(page);
        };
        await assertAccessible(page);

        // Browse the dead letters.
        await clickAndAssertAccessible("link", /dead letters of emails/, "No dead letters");
        await clickAndAssertAccessible("link", "Queues", "Queues");
        await clickAndAssertAccessible("link", /dead letters of shipping/, /1 cause/);
        await clickAndAssertAccessible("link", /Unknown carrier/, /dead letters$/);
        await clickAndAssertAccessible("link", "Show newest first", /dead letters$/);

        // Plan a redrive to a misspelled queue, and cancel it.
        await page.getByRole("checkbox").first().check();
        await clickAndAssertAccessible("button", "Redrive selected", "Redrive 1 dead letter");
        await page.getByLabel("Another target").fill("shiping");
        await page.getByRole("button", { name: "Plan with this target" }).click();
        await page.getByText("The nearest name is 'shipping'").waitFor();
        await assertAccessible(page);
        await clickAndAssertAccessible("link", "Cancel", /dead letters$/);
        assert.match(page.url(), /where=.*newest=true/);

        // Edit a dead letter, and send it again.
        await clickAndAssertAccessible("link", "urn:shop:shipping:book", "Exact bytes");
        await clickAndAssertAccessible("link", "Edit", "Edit and send again");
        const editor = page.getByLabel("Data");
        await editor.fill((await editor.inputValue()).replace("owl", "post"));
        await clickAndAssertAccessible("button", "Show the plan", "Nothing has changed yet");
        await clickAndAssertAccessible("button", "Edit and send 1 dead letter", "Done");

        // Pause a queue, and plan to send its timers.
        await clickAndAssertAccessible("link", "Workers", "Workers");
        await clickAndAssertAccessible("link", "Pause emails", "Pause emails");
        await clickAndAssertAccessible("button", "Pause now", "Workers");
        await clickAndAssertAccessible("link", "emails", "emails");
        await clickAndAssertAccessible("link", "Timers", /timers$/);
        await clickAndAssertAccessible("button", "Send all now", "Nothing has changed yet");

        // Open the job list. `chromium_jobs_test.ts` checks the pages of a single job.
        await clickAndAssertAccessible("link", "Jobs", /^Jobs$/);

        // Find a message that stays in its queue, because the queue has no worker.
        const id = await demo.bq.publish("urn:shop:reports:build", {}, { queue: "archive" });
        await page.goto(new URL(`trace?id=${id}`, page.url()).href);
        await page.locator("ol.trace").waitFor();
        await assertAccessible(page);

        // List a schedule, and open the page that confirms its removal.
        await demo.bq.schedule("daily", { everyMs: 86_400_000 }, "urn:shop:reports:build", {});
        await page.goto(new URL(".", page.url()).href);
        await page.getByRole("heading", { name: "1 schedule" }).waitFor();
        await assertAccessible(page);
        await clickAndAssertAccessible("link", "Remove", "Remove the schedule daily");
      }).finally(demo.stop);
    },
    options,
  );
}

test(
  "the keyboard can navigate, filter and switch the theme, and a live update keeps the focus",
  async () => {
    const visit = new Visit();
    await visit.fail(4);
    await inChromium(visit.bq, async (open) => {
      const page = await open({ colorScheme: "light" });
      await page.keyboard.press("Tab");
      assert.equal(await page.locator(":focus").textContent(), "Skip to the content");

      // After a live update, Enter must still open the focused link.
      await page.getByRole("link", { name: /dead letters of orders/ }).focus();
      await visit.bq.publish(URN, {});
      await page.getByRole("img", { name: /Ready messages over the last [^,]+, peaking at 1$/ })
        .waitFor();
      await page.keyboard.press("Enter");
      await page.getByRole("heading", { name: "4 dead letters" }).waitFor();

      // The slash key focuses the filter. Two of the four dead letters have `shop: 7`.
      await page.keyboard.press("/");
      await page.keyboard.type("data.shop:7\n");
      await page.getByRole("heading", { name: "2 dead letters" }).waitFor();

      // Cancel the navigation, so that the page stays in its loading state.
      await page.evaluate("addEventListener('submit', (event) => event.preventDefault())");
      await page.getByRole("button", { name: "Filter" }).press("Enter");
      await page.getByRole("status").getByText("Loading…").waitFor();

      // The chosen theme survives a reload.
      await page.getByRole("button", { name: /light and dark/ }).press("Enter");
      await page.reload();
      assert.equal(await page.evaluate("getComputedStyle(document.body).colorScheme"), "dark");
    });
  },
  options,
);

test("a link still opens if a live update arrives between mouse down and mouse up", async () => {
  const visit = new Visit();
  await visit.fail(4);
  await inChromium(visit.bq, async (open) => {
    const page = await open();
    await page.getByRole("link", { name: /dead letters of orders/ }).hover();
    await page.mouse.down();
    // Simulate a poll that started before the press. The added attribute makes the links differ
    // from the response, because an update replaces only content that has changed.
    await page.evaluate(`for (const link of document.links) link.dataset.old = "";
      refresh()`);
    await page.mouse.up();
    await page.getByRole("heading", { name: "4 dead letters" }).waitFor();
  });
}, options);

for (const javaScriptEnabled of [true, false]) {
  test(
    `the progress page changes to the report automatically, ${
      javaScriptEnabled ? "with" : "without"
    } scripts`,
    async () => {
      const visit = new Visit();
      await visit.fail(4);
      await inChromium(visit.bq, async (open) => {
        const page = await open({ javaScriptEnabled });
        await page.getByRole("link", { name: /dead letters of orders/ }).click();
        await page.getByRole("button", { name: "Drop all" }).click();
        // Limit the rate to two messages a second, so that the progress page appears first.
        await page.getByLabel("At most").fill("2");
        await page.getByRole("button", { name: "Drop 4 dead letters" }).click();
        await page.getByRole("heading", { name: "Done" }).waitFor();
      });
      assert.deepEqual(await visit.bodies("orders.dlq"), []);
    },
    options,
  );
}

test("an open page reports a broker outage, and recovers without a manual reload", async () => {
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
