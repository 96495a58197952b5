/**
 * Tests the inspector's job pages (`cli/inspector/job_routes.ts`) in Chromium. A _part_ is a job
 * that another job waits for, and a _plan_ is the preview that a user confirms before a retry.
 *
 * Run it with `deno task test node -- <file>`, because on Deno Playwright needs every permission.
 *
 * @module
 * @level short
 * @browser
 */

import { Jobs } from "@bq/core/jobs";
import assert from "node:assert/strict";
import { startDemo } from "../../../cli/inspector/demo.ts";
import { absentChromium } from "../../fixtures/brokers/chromium.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { Crew } from "../crew.ts";
import { ORDER } from "../shop.ts";
import { assertAccessible, inChromium } from "./browser.ts";

const PHONE = { viewport: { width: 375, height: 700 } };

test("a job's page links to the dead letter of a failed part, and can cancel the job", async () => {
  const crew = new Crew();
  try {
    const bq = crew.client("web-1", { shutdownTimeoutMs: 1 });
    const jobs = new Jobs(bq).handle(ORDER, async ({ fail }, ctx) => {
      if (fail) throw new Error("page 2 is unreadable");
      ctx.progress({ rows: 4711 });
      await new Promise((resolve) => ctx.signal.addEventListener("abort", resolve));
    });
    // One part runs until it is aborted, and the other fails.
    const after = [{}, { fail: true }].map((data) => ({ message: ORDER, data }));
    await jobs.publish(ORDER, {}, { messageId: "report-7", after });
    void bq.run({ concurrency: 2 });
    await eventually(async () => (await jobs.status("report-7"))?.parts?.failed === 1);

    await inChromium(crew.client(), async (open) => {
      const phonePage = await open(PHONE);
      const desktopPage = await open();
      for (const page of [phonePage, desktopPage]) {
        await page.getByRole("link", { name: "Jobs" }).click();
        await page.getByText("4711").waitFor();
        await assertAccessible(page);
        await page.getByRole("link", { name: "report-7" }).click();
        await page.getByText("1 failed part").waitFor();
        await assertAccessible(page);
        await page.getByRole("link", { name: "Find its dead letter" }).click();
        await page.waitForURL(/dead=true/);
        await page.locator(".messages").getByText("page 2 is unreadable").waitFor();
        await page.goBack();
      }

      const page = desktopPage;
      await page.getByRole("link", { name: "Cancel job" }).click();
      await page.getByText("This also cancels 1 unfinished part").waitFor();
      await assertAccessible(page);
      await page.getByRole("button", { name: "Cancel the job" }).click();
      await page.locator("dl .chip").getByText("cancelled").waitFor();
      await page.locator("#parts .chip").getByText("cancelled").waitFor();
    });
    assert.equal((await jobs.status("report-7"))?.state, "cancelled");
  } finally {
    await crew.close();
  }
}, { ignore: await absentChromium(), sanitize: false });

test(
  "the job list updates progress live, and filters the demo's jobs by state and URN",
  async () => {
    const demo = await startDemo();
    await inChromium(demo.bq, async (open) => {
      const page = await open(PHONE);
      await page.getByRole("link", { name: "Jobs" }).click();
      const progress = page.getByText('{"rows":');
      const initialProgress = await progress.innerText();
      await progress.filter({ hasNotText: initialProgress }).waitFor();

      const expectedTextByState = {
        Waiting: "export-shop-3",
        Running: "export-all-",
        Retrying: "answered 503",
        Done: "export-shop-1",
        Cancelled: "export-shop-4",
        Failed: "Unknown format 'xls'",
      };
      for (const [name, text] of Object.entries(expectedTextByState)) {
        await page.getByRole("link", { name, exact: true }).click();
        await page.getByText(text).waitFor();
      }
      await assertAccessible(page);

      await page.getByRole("textbox", { name: "URN" }).fill("urn:shop:exports:upload");
      await page.getByRole("button", { name: "Filter" }).click();
      await page.getByText("No failed job with this URN was found.").waitFor();
    }).finally(() => demo.stop());
  },
  { ignore: await absentChromium(), sanitize: false },
);

test("a failed job's page retries it after confirmation, and shows when it is done", async () => {
  const crew = new Crew();
  try {
    const bq = crew.client("web-1");
    let runs = 0;
    const jobs = new Jobs(bq).handle(ORDER, () => {
      if (++runs === 1) throw new Error("no mail server");
    });
    await jobs.publish(ORDER, {}, { messageId: "invoice-7" });
    await eventually(async () => {
      await bq.consume({ waitMs: 0 });
      return (await jobs.status("invoice-7"))?.state === "failed";
    });

    await inChromium(crew.client(), async (open) => {
      const page = await open(PHONE);
      await page.goto(new URL("jobs?id=invoice-7", page.url()).href);
      await assertAccessible(page);
      const retryButton = page.getByRole("button", { name: "Retry", exact: true });
      await retryButton.click();
      await page.getByText("Nothing has changed yet").waitFor();
      await assertAccessible(page);
      assert.equal((await jobs.status("invoice-7"))?.state, "failed");

      await page.getByRole("button", { name: "Retry 1 job" }).click();
      await page.getByText("1 of 1 retried.").waitFor();
      await page.getByRole("link", { name: "Back to the job" }).click();
      await page.locator(".chip").getByText("waiting").waitFor();
      assert.equal(await retryButton.count(), 0);
      await bq.consume({ waitMs: 0 });
      await page.locator(".chip").getByText("done").waitFor();
    });
    assert.equal(runs, 2);
  } finally {
    await crew.close();
  }
}, { ignore: await absentChromium(), sanitize: false });

test("the main button of a redrive plan for failed jobs retries them", async () => {
  const crew = new Crew();
  try {
    const bq = crew.client("web-1");
    const jobs = new Jobs(bq).handle(ORDER, () => Promise.reject(new Error("no mail server")));
    const ids = [await jobs.publish(ORDER, {}), await jobs.publish(ORDER, {})];
    const states = () => Promise.all(ids.map(async (id) => (await jobs.status(id))?.state));
    await eventually(async () => {
      await bq.consume({ waitMs: 0 });
      return (await states()).every((state) => state === "failed");
    });

    await inChromium(crew.client(), async (open) => {
      const page = await open(PHONE);
      await page.goto(new URL("messages?queue=orders&dead=true", page.url()).href);
      await page.getByRole("button", { name: "Redrive all" }).click();
      await page.getByText("Nothing has changed yet").waitFor();
      await assertAccessible(page);
      assert.equal(await page.locator(".notice:not(.warn)").count(), 1);
      await page.locator(".primary").click();
      await page.getByRole("button", { name: "Retry 2 jobs" }).click();
      await page.getByText("2 of 2 retried.").waitFor();
    });
    assert.deepEqual(await states(), ["waiting", "waiting"]);
  } finally {
    await crew.close();
  }
}, { ignore: await absentChromium(), sanitize: false });

test(
  "'Retry all' shows a plan, then retries only the failed jobs that match the URN filter",
  async () => {
    const crew = new Crew();
    try {
      const bq = crew.client("web-1");
      const mail = "urn:babel:mail:send";
      const fail = () => Promise.reject(new Error("no mail server"));
      const jobs = new Jobs(bq).handle(ORDER, fail).handle(mail, fail);
      const ids = await Promise.all([mail, mail, ORDER].map((urn) => jobs.publish(urn, {})));
      const states = () => Promise.all(ids.map(async (id) => (await jobs.status(id))?.state));
      await eventually(async () => {
        await bq.consume({ waitMs: 0 });
        return (await states()).every((state) => state === "failed");
      });

      await inChromium(crew.client(), async (open) => {
        const page = await open(PHONE);
        await page.goto(new URL("jobs?state=failed&urn=mail:*", page.url()).href);
        await assertAccessible(page);
        await page.getByRole("button", { name: "Retry all" }).click();
        await page.getByText("Nothing has changed yet").waitFor();
        await assertAccessible(page);
        assert.deepEqual(await states(), ["failed", "failed", "failed"]);

        await page.getByRole("button", { name: "Retry 2 jobs" }).click();
        await page.getByText("2 of 2 retried.").waitFor();
        await page.getByRole("link", { name: "Back to the failed jobs" }).click();
        await page.getByText("No failed job with this URN was found.").waitFor();
      });
      assert.deepEqual(await states(), ["waiting", "waiting", "failed"]);
    } finally {
      await crew.close();
    }
  },
  { ignore: await absentChromium(), sanitize: false },
);
