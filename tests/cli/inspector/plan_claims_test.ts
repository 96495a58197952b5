/**
 * Tests that a plan's page (`cli/inspector/views/plan.ts`) says what the inspector can see, and no
 * more. `plan_claims_brokers_test.ts` has the cases that need a real broker.
 *
 * @module
 * @level short
 */

import { BabelQueue, memory, MemoryStore } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { mapProvider } from "@bq/core/schema";
import assert from "node:assert/strict";
import { ruleText } from "../../../cli/text/schedule_rule.ts";
import { eventually } from "../../fixtures/harness.ts";
import { type Answer, linksTo, linkTo, test, URN, visibleText, Visit } from "./site.ts";

const PLAN = "/plan?queue=orders";
const TRIAL = { action: "redrive", trial: "true" };

/** The inspector treats a long Base64 value as a ciphertext. */
const IBAN = btoa("Ada".repeat(12));

function withCompanion(): Visit {
  return new Visit({}, memory(), { companion: defineCompanion(new MemoryCompanionStore()) });
}

function patch(visit: Visit, data: object, fields: object = {}): Promise<Answer> {
  return visit.post(PLAN, { action: "edit", text: JSON.stringify(data), ...fields });
}

test("a plan's sample shows the stored digits of a number", async () => {
  const visit = new Visit();
  await visit.fail(1, { total: "TOTAL", rate: "RATE" });
  const [stored] = await visit.bodies("orders.dlq");
  const text = stored!.replace('"TOTAL"', "1234567890123.456789").replace('"RATE"', "1.10");
  const body = new TextEncoder().encode(text);
  await visit.bq.transport.publish("orders.dlq", [{ body }], {});
  const plan = await visit.post(PLAN, { action: "redrive" });
  assert.match(visibleText(plan), /"total":1234567890123\.456789,"rate":1\.10\b/);
});

for (const [what, stored] of [["is missing", {}], ["is null", { phone: null }]] as const) {
  test(`without a cipher, setting a field that ${what} beside an encrypted one needs consent`, async () => {
    const visit = new Visit();
    await visit.fail(1, { iban: IBAN, ...stored });
    const plan = await patch(visit, { phone: "030" });
    assert.match(visibleText(plan), /data.phone will not be encrypted.*Continue without encr/);
    assert.deepEqual(linksTo("apply", plan), []);
    assert.equal((await visit.post(plan.path.replace("/job", "/apply"))).status, 409);
    assert.deepEqual(await visit.bodies("orders"), []);

    await visit.apply(await patch(visit, { phone: "030" }, { clearText: "true" }));
    const { data } = JSON.parse((await visit.bodies("orders"))[0]!);
    assert.deepEqual(data, { n: 0, shop: 7, iban: IBAN, phone: "030" });
  });
}

test("an edit needs no consent for an old field, a plain message, or a known schema", async () => {
  const [encrypted, plain, withCipher] = [new Visit(), new Visit(), new Visit()];
  const schemas = mapProvider({ [URN]: { properties: { iban: { "x-gdpr-sensitive": true } } } });
  withCipher.bq.use(gdpr({ schemas, cipher: new AesGcmCipher(new Uint8Array(32)) }));
  await encrypted.fail(1, { iban: IBAN });
  await plain.fail(1);
  await withCipher.fail(1, { iban: "DE02" });
  const plans = [
    await patch(encrypted, { shop: 9 }),
    await patch(plain, { note: "late" }),
    await patch(withCipher, { note: "late" }),
  ];
  for (const plan of plans) {
    assert.doesNotMatch(visibleText(plan), /will not be encrypted/);
    assert.notDeepEqual(linksTo("apply", plan), []);
  }
});

test("a trial reports messages that wait for a retry as retrying", async () => {
  const store = new MemoryStore();
  const visit = new Visit({}, memory({ store }));
  await visit.fail(7);
  const plan = await visit.post(PLAN, TRIAL);
  await visit.apply(plan);
  const worker = new BabelQueue(memory({ store }), {
    queue: "orders",
    retry: { baseMs: 3_600_000, maxMs: 3_600_000, jitter: "none" },
    onEvent(): void {},
  }).handle(URN, () => Promise.reject(new Error("still down")));
  await worker.consume({ waitMs: 0 }).finally(() => worker.close());
  await eventually(async () => assert.match(await visit.report(plan), /status: 5 retrying/));
});

test("a schedule's rule reads 'every day', and its plan names the schedule", async () => {
  const visit = withCompanion();
  await visit.bq.schedule("report", { everyMs: 86_400_000 }, URN, {});
  const overview = await visit.get("/");
  assert.match(visibleText(overview), / every day /);
  const plan = await visit.post(linkTo("plan", overview), { action: "now" });
  assert.match(plan.text, /<h1>Run the schedule report<\/h1>/);
  assert.match(plan.text, />Run now</);
  assert.doesNotMatch(visibleText(plan), /Send 1 timer/);
});

test("an interval is worded in the largest unit that divides it", () => {
  assert.deepEqual(
    ["every 60 s", "every 5400 s", "every 7200 s", "every 90 s", "every 0.5 s", "0 9 * * *"]
      .map(ruleText),
    ["every minute", "every 90 minutes", "every 2 hours", "every 90 s", "every 0.5 s", "0 9 * * *"],
  );
});
