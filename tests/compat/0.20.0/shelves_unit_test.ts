/**
 * Opens a fair queue's backlog that release 0.20.0 left on shelves, because both of its customers were
 * at their caps. Each customer has the pages 2 to 7 there.
 *
 * The data file is frozen: never generate it again.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { fakeClock } from "@bq/core/testing";
import { bytes } from "../../fixtures/bytes.ts";
import { advanceUntilSettled } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import entries from "./stored_shelves.json" with { type: "json" };

test("a fair worker runs the entries that 0.20.0 has shelved, each key's in order", async () => {
  const store = new MemoryCompanionStore();
  await store.put(entries.map((entry) => ({ ...entry, data: bytes(entry.data) })));
  const clock = fakeClock(1_800_000_060_000);
  const bq = new BabelQueue(memory(), { clock, companion: defineCompanion(store) });
  const pages: Record<string, unknown[]> = { a: [], b: [] };
  bq.handle("urn:babel:docs:page", ({ customer, page }) => void pages[`${customer}`]!.push(page));
  void bq.run({ concurrency: { key: ({ data }) => data.customer, fair: true, perKey: 2 } });
  await clock.advance(5_000);
  await advanceUntilSettled(bq.close(), clock);
  assert.deepEqual(pages, { a: [2, 3, 4, 5, 6, 7], b: [2, 3, 4, 5, 6, 7] });
});
