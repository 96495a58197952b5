/**
 * Tests the link "Export them first" of a drop's plan (`cli/inspector/plans.ts`).
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { type Answer, linkTo, test, Visit } from "./site.ts";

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
