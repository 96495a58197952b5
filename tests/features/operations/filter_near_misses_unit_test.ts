/**
 * Tests that a plan refuses a negated term which excludes nothing but almost matches a message
 * (`features/operations/filter/near_misses.ts`).
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { planDrop, planDropTimers, planRedrive, search } from "@bq/core/operations";
import { recorder } from "@bq/core/testing";
import { withCleanup } from "../../fixtures/cleanup.ts";
import { test } from "../../fixtures/harness.ts";

const URN = "urn:babel:orders:created";
const DATA = {
  tenant: "acme",
  customer_id: 42,
  address: { country: "DE" },
  account: { name: "Globex" },
  airport: "SOF",
  holds: true,
  shop_id: 5,
  line1: "main",
};

function filterTest(
  name: string,
  work: (bq: BabelQueue, seen: ReturnType<typeof recorder>) => Promise<void>,
) {
  test(
    name,
    withCleanup(async (cleanup) => {
      const seen = recorder();
      const client = new BabelQueue(memory(), { companion: true, onEvent: seen });
      const bq = cleanup.adopt(client, (bq) => bq.close());
      await bq.publish(URN, DATA, { queue: "orders.dlq" });
      await work(bq, seen);
    }),
  );
}

const MISTYPED = {
  "-data.tenant:Acme": "-data.tenant:acme",
  "-data.tenant:ACM*": "-data.tenant:acme",
  "-data.tenant:acmme": "-data.tenant:acme",
  "-data.tenant:amce": "-data.tenant:acme",
  "-data.account.nmae:Globex": "-data.account.name:Globex",
  "data.tenant!=ACME": "-data.tenant=acme",
  "-data.tennant:acme": "-data.tenant:acme",
  "-data.tenatn:acme,globex": "-data.tenant:acme,globex",
  "-data.customerId>40": "-data.customer_id>40",
  "-data.adress.Country:de": "-data.address.country:DE",
  "-urn:order:created": "-urn:orders:created",
  "data.tenant!=acme,globex": "-data.tenant:acme,globex",
};

for (const [where, intended] of Object.entries(MISTYPED)) {
  filterTest(`a drop of ${where} is refused, and the error suggests ${intended}`, async (bq) => {
    await assert.rejects(planDrop(bq, "orders.dlq", { where }), (error: Error) => {
      assert.ok(error.message.includes(intended), error.message);
      return "code" in error && error.code === "invalid_option";
    });
  });
}

for (
  const where of [
    "-data.hold:true",
    "-data.address.country:ED",
    "-data.airport:SFO",
    "-data.ship_id:5",
    "-data.line2:main",
    "-data.line12:main",
    "-data.customer_id:421",
    "-data.tennant:globex",
    "-data.keep:*",
  ]
) {
  filterTest(`a drop of ${where} is planned without a warning`, async (bq) => {
    const { count, warnings } = await planDrop(bq, "orders.dlq", { where });
    assert.deepEqual({ count, warnings }, { count: 1, warnings: [] });
  });
}

filterTest("a term that excludes a later message is meant as written", async (bq) => {
  await bq.publish(URN, { tenant: "Acme" }, { queue: "orders.dlq" });
  const { count, warnings } = await planDrop(bq, "orders.dlq", { where: "-data.tenant:Acme" });
  assert.deepEqual({ count, warnings }, { count: 1, warnings: [] });
});

filterTest("a near miss in a message that another term excludes is harmless", async (bq) => {
  const plan = await planDrop(bq, "orders.dlq", { where: "-data.tenant:Acme data.shop_id:6" });
  assert.equal(plan.count, 0);
});

filterTest("redrives and timer drops refuse it too, and a search warns", async (bq, seen) => {
  const where = "-data.tenant:Acme";
  await bq.publish(URN, DATA, { delayMs: 3_600_000, cancelable: true });
  await assert.rejects(planRedrive(bq, "orders.dlq", { where }), /excludes no message/);
  await assert.rejects(planDropTimers(bq, "default", { where }), /excludes no message/);
  assert.equal((await Array.fromAsync(search(bq, "orders.dlq", { where }))).length, 1);
  assert.match(seen.of("warning").map(({ message }) => message).join(), /excludes no message/);
});
