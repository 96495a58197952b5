/**
 * Tests in Chromium that the inspector (`cli/inspector/`) runs one plan at a time on a queue, keeps
 * errors out of addresses, finds a pasted id, and fits its schedules and header on the screen.
 *
 * Run it with `deno task test node -- <file>`, because on Deno Playwright needs every permission.
 *
 * @module
 * @level long
 * @browser
 */

import { memory } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import assert from "node:assert/strict";
import { absentChromium } from "../../fixtures/brokers/chromium.ts";
import { assertAccessible, inChromium, withoutLiveUpdates } from "./browser.ts";
import { test, URN, Visit } from "./site.ts";

const MAIL = "urn:shop:mail:send";
const OPTIONS = { ignore: await absentChromium(), sanitize: false };

test("a second 'Redrive all' is refused while the first runs, and repeats nothing", async () => {
  const visit = new Visit();
  await visit.fail(200);
  await inChromium(visit.bq, async (open) => {
    const [first, second] = [await open(), await open()];
    const apply = { name: "Redrive 200 dead letters" };
    for (const page of [first, second]) {
      await page.getByRole("link", { name: "200 dead letters of orders" }).click();
      await page.getByRole("button", { name: "Redrive all" }).click();
    }
    await first.locator("input[name=rate]").fill("1");
    await first.getByRole("button", apply).click();
    await first.getByRole("button", { name: "Stop" }).waitFor();

    await second.getByRole("button", apply).click();
    await second.getByText("another plan is changing 'orders'").waitFor();
    await assertAccessible(second);

    // Once the first plan has stopped, the second takes only the dead letters that remain.
    await first.getByRole("button", { name: "Stop" }).click();
    await first.getByRole("heading", { name: "Stopped" }).waitFor();
    await second.goBack();
    await second.getByRole("button", apply).click();
    await second.getByText(/\d+ of 200 redriven\./).waitFor();
  });
  const bodies = await visit.bodies("orders");
  assert.equal(bodies.length, 200);
  assert.equal(new Set(bodies.map((body) => JSON.parse(body).data.n)).size, 200);
}, OPTIONS);

test("no page shows a known secret, and no address has an error's text", async () => {
  const visit = new Visit();
  visit.bq.handle(MAIL, () => {
    throw new Error("backup broke: mysql -pSesame, curl -u admin:Sesame and sk_live_Sesame");
  });
  await visit.bq.publish(MAIL, {});
  await visit.fail(2);
  await inChromium(visit.bq, async (open) => {
    const page = await open();
    const addresses: string[] = [];
    page.on("request", (request) => addresses.push(request.url()));
    await page.getByRole("link", { name: "3 dead letters of orders" }).click();
    const causesUrl = page.url();
    for (const [cause, urn] of [[/backup broke/, MAIL], [/Query timeout/, URN]] as const) {
      await page.goto(causesUrl);
      assert.doesNotMatch(await page.content(), /Sesame/);
      await page.getByRole("link", { name: cause }).click();
      await page.getByRole("link", { name: urn }).first().waitFor();
      assert.doesNotMatch(await page.content(), /Sesame/);
      await page.getByRole("button", { name: "Redrive matches" }).click();
      await page.getByRole("heading", { name: "Nothing has changed yet" }).waitFor();
    }
    assert.deepEqual(addresses.filter((address) => /backup|Sesame|timeout/.test(address)), []);
  });
}, OPTIONS);

test("the search finds a message and a job by an id in quotes", async () => {
  const { bq } = new Visit({}, memory(), { companion: true });
  await bq.publish(URN, {}, { messageId: "order-7" });
  await new Jobs(bq).publish(MAIL, {}, { messageId: "invoice-7" });
  await inChromium(bq, async (open) => {
    const page = await open();
    const home = page.url();
    const searchFor = async (text: string): Promise<void> => {
      await page.goto(home);
      await page.getByLabel("Message id or trace id").fill(text);
      await page.keyboard.press("Enter");
    };
    for (const text of ['"order-7"', "'order-7'", "“order-7”", ' "order-7", ']) {
      await searchFor(text);
      await page.locator(".trace").getByRole("link", { name: URN }).waitFor();
    }
    await searchFor('"invoice-7"');
    await page.locator("#job").waitFor();
  });
}, OPTIONS);

test("at 1280 px, a schedule's long URN and its queue are not cut", async () => {
  const { bq } = new Visit({}, memory(), { companion: true });
  const urn = "urn:shop:reports:monthly-revenue-by-region:send";
  await bq.schedule("revenue", { everyMs: 86_400_000 }, urn, {});
  await inChromium(bq, async (open) => {
    const page = await open({ viewport: { width: 1280, height: 800 } });
    const line = page.locator(".schedules tbody th p");
    assert.equal(await line.innerText(), `${urn} to orders`);
    const isCut = await page.evaluate(
      "(({ scrollWidth, clientWidth }) => scrollWidth > clientWidth)(" +
        "document.querySelector('.schedules tbody th p'))",
    );
    assert.equal(isCut, false);
    await assertAccessible(page);
  });
}, OPTIONS);

test("on a phone, the header's links share one row, even beside 'read-only'", async () => {
  await inChromium(new Visit().bq, async (open) => {
    const page = await open({ viewport: { width: 360, height: 740 } });
    await page.locator("header").getByText("read-only").waitFor();
    const middles = await withoutLiveUpdates(page, async () => {
      const controls = await page.locator("header :is(a, #theme)").all();
      const boxes = await Promise.all(controls.map((control) => control.boundingBox()));
      return boxes.map((box) => Math.round(box!.y + box!.height / 2));
    });
    assert.deepEqual(middles, Array(4).fill(middles[0]));
    await assertAccessible(page);
  }, { write: false });
}, OPTIONS);
