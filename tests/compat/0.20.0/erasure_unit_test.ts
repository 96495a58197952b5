/**
 * Opens an erasure of `data.customer:4711` that release 0.20.0 began. It was stopped after it had
 * tagged and cancelled the parent `album`. The part's message is left, and lacks the customer's id.
 *
 * The data file is frozen: never generate it again.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { planErase } from "@bq/core/operations";
import { fakeClock } from "@bq/core/testing";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import entries from "./stored_erasure.json" with { type: "json" };

const CREATED_AT_MS = 1_800_000_000_000;

test("a tag stored by 0.20.0 leads its own filter to the parts, and no other", async () => {
  const store = new MemoryCompanionStore();
  const timers = entries.map((entry) => ({ ...entry, data: bytes(entry.data) }));
  await store.swap([{ expected: null, timers }]);
  const options = { clock: fakeClock(CREATED_AT_MS), companion: defineCompanion(store) };
  const bq = new BabelQueue(memory(), options);
  try {
    const messageId = entries.find(({ data }) => data.includes("parentId"))!.id.split(" ").at(-1)!;
    await bq.publish("urn:babel:exports:build", { page: 1 }, { queue: "photos", messageId });
    await bq.publish("urn:babel:exports:build", { customer: 9 });
    assert.equal((await planErase(bq, { where: "data.customer:8" })).count, 0);
    const { counts, gaps } =
      await (await planErase(bq, { where: "data.customer=4711", outbox: false })).apply();
    assert.deepEqual(counts, [{ kind: "messages", queue: "photos", count: 1 }]);
    assert.deepEqual(gaps, []);
  } finally {
    await bq.close();
  }
});
