/**
 * Lines of release 0.4.0 that later hooks and unions must not capture. They must compile and run.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { companionAdmin, memoryCompanion } from "@bq/core/companion";
import { planDrop } from "@bq/core/operations";
import { eventually, test } from "../../fixtures/harness.ts";

const URN = "urn:babel:orders:created";

test("a plug-in may have a member of its own named attach", async () => {
  const bq = new BabelQueue(memory());
  const { warn } = console;
  const warnings: string[] = [];
  let checks = 0;
  const route = (server: { get(path: string): void }): void => server.get("/events");
  const routeLater = (server: Parameters<typeof route>[0]) =>
    Promise.resolve().then(() => route(server));
  console.warn = (line: string) => void warnings.push(line);
  try {
    for (const attach of [["headers"], route, routeLater]) {
      const plugin = { name: "dashboard", check: () => void checks++, attach };
      bq.use(plugin);
    }
    await bq.publish(URN, {});
    await bq.close();
  } finally {
    console.warn = warn;
  }
  assert.deepEqual({ checks, warnings: warnings.length }, { checks: 3, warnings: 2 });
  assert.match(warnings[0]!, /'dashboard'.*no 'get'/);
});

test("use() throws the error of a real attach hook", async () => {
  const bq = new BabelQueue(memory());
  assert.throws(() =>
    bq.use({
      name: "picky",
      event() {},
      attach({ transport }) {
        throw new TypeError(`not on ${transport}`);
      },
    }), /not on memory/);
  await bq.close();
});

test("a table of four actions covers the plans for a queue", async () => {
  const bq = new BabelQueue(memory());
  const verbs = { redrive: "Redrive", drop: "Drop", edit: "Edit", import: "Import" };
  assert.equal(verbs[(await planDrop(bq, "orders.dlq")).action], "Drop");
  await bq.close();
});

test("minutes() of a companion can be given to map", async () => {
  const bq = new BabelQueue(memory(), {
    queue: "orders",
    companion: memoryCompanion(),
    deadLetter: true,
  });
  bq.handle(URN, () => {});
  await bq.publish(URN, {});
  await bq.consume({ waitMs: 0 });
  const admin = await companionAdmin(bq);
  await eventually(async () => (await admin.minutes("orders")).length > 0);
  const [orders, mail] = await Promise.all(["orders", "mail"].map(admin.minutes, admin));
  await bq.close();
  assert.deepEqual({ orders: orders!.length, mail }, { orders: 1, mail: [] });
});
