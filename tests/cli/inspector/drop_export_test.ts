/**
 * Tests the link "Export them first" of a drop's plan (`cli/inspector/plans.ts`), and that a timer
 * list's "Export" and the plan's links cover the _parents_ that a drop takes along: jobs that wait
 * for other jobs, their _parts_.
 *
 * @module
 * @level short
 */

import type { InspectorOptions } from "@bq/cli/inspector";
import { memory } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import assert from "node:assert/strict";
import { type Answer, linksTo, linkTo, test, Visit } from "./site.ts";

const INVOICE = "urn:shop:bills:invoice";
const LINE = "urn:shop:bills:line";
const CUSTOMER_7 = "queue=mail&timers=true&where=data.customer:7";

async function planDropOfThree(): Promise<{ visit: Visit; plan: Answer }> {
  const visit = new Visit();
  await visit.fail(3);
  return { visit, plan: await visit.post("/plan?queue=orders", { action: "drop" }) };
}

test("a drop's export omits dead letters that have arrived since the plan", async () => {
  const { visit, plan } = await planDropOfThree();
  const planned = await visit.bodies("orders.dlq");
  await visit.fail(2);

  const { text } = await visit.get(linkTo("export", plan));
  assert.deepEqual(text.trim().split("\n").map((line) => JSON.parse(line).body), planned);
  assert.match(await visit.apply(plan), /3 of 3 dropped/);
});

test("a drop cannot start while its export is downloading", async () => {
  const { visit, plan } = await planDropOfThree();
  const download = await visit.handler(new Request(`http://localhost${linkTo("export", plan)}`));
  const { status, text } = await visit.post(linkTo("apply", plan));
  assert.equal(status, 409);
  assert.match(text, /export is still downloading/);

  await download.body!.cancel();
  assert.match(await visit.apply(plan), /3 of 3 dropped/);
});

test("a drop that has run has no export, instead of an empty one", async () => {
  const { visit, plan } = await planDropOfThree();
  await visit.apply(plan);
  assert.equal((await visit.get(linkTo("export", plan))).status, 409);
});

test("a drop's export is refused under another queue's name", async () => {
  const { visit, plan } = await planDropOfThree();
  const url = linkTo("export", plan).replace("queue=orders", "queue=mail");
  assert.equal((await visit.get(url)).status, 409);
});

/** Gives customers 7 and 8 a parent each on `billing`, with two delayed parts on `mail`. */
async function visitInvoices(options: Partial<InspectorOptions> = {}): Promise<Visit> {
  const companion = defineCompanion(new MemoryCompanionStore());
  const visit = new Visit(options, memory(), { companion });
  const jobs = new Jobs(visit.bq);
  for (const customer of [7, 8]) {
    const line = { message: LINE, queue: "mail", data: { customer }, delayMs: 3_600_000 };
    await jobs.publish(INVOICE, { customer }, { queue: "billing", after: [line, line] });
  }
  return visit;
}

const TIMER_EXPORTS = [
  { what: "includes a parent on another queue", options: {}, queues: ["mail", "mail", "billing"] },
  {
    what: "omits a parent on a queue that the inspector may not open",
    options: { queues: ["mail"] },
    queues: ["mail", "mail"],
  },
];

for (const { what, options, queues } of TIMER_EXPORTS) {
  test(`like the drop's export, a timer list's export ${what}`, async () => {
    const visit = await visitInvoices(options);
    const list = await visit.get(`/messages?${CUSTOMER_7}`);
    const { text } = await visit.get(linkTo("export", list));
    assert.deepEqual(text.trim().split("\n").map((line) => JSON.parse(line).queue), queues);

    const plan = await visit.post(`/plan?${CUSTOMER_7}`, { action: "drop" });
    assert.equal(text, (await visit.get(linkTo("export", plan))).text);
  });
}

test("a drop's plan links to each timer, including a parent on another queue", async () => {
  const visit = await visitInvoices();
  const plan = await visit.post(`/plan?${CUSTOMER_7}`, { action: "drop" });
  const pages = await Promise.all(linksTo("message", plan).map((link) => visit.get(link)));
  assert.deepEqual(pages.map(({ status }) => status), [200, 200, 200]);
  assert.match(pages[2]!.text, /urn:shop:bills:invoice/);
});
