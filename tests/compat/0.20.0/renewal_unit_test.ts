/**
 * Opens a tree of jobs with the field `renewedAtMs`, which release 0.20.0 was the first to write.
 * The parent `order-8` has two parts. The first was done on day 5, and renewed the tree. The
 * second waits on the queue `second`.
 *
 * The data file is frozen: never generate it again.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { fakeClock } from "@bq/core/testing";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import entries from "./stored_renewal.json" with { type: "json" };

const PUBLISHED_AT_MS = 1_800_000_000_000;
const DAY = 86_400_000;

test("a parent that 0.20.0 renewed on day 5 still waits on day 11, and reads both results", async () => {
  const clock = fakeClock(PUBLISHED_AT_MS + 11 * DAY);
  const store = new MemoryCompanionStore();
  await store.put(entries.map((entry) => ({ ...entry, data: bytes(entry.data) })));
  const bq = new BabelQueue(memory(), { clock, companion: defineCompanion(store), onEvent() {} });
  const jobs = new Jobs(bq).handle("urn:babel:orders:line", () => 200);
  jobs.handle("urn:babel:orders:total", async (_, ctx) => {
    return (await ctx.parts()).map(({ result }) => result);
  });

  for (const queue of ["default", "second", "default"]) {
    await Promise.all([bq.consume({ queue, waitMs: 0 }), clock.advance(1_000)]);
  }

  assert.deepEqual((await jobs.status("order-8"))?.result, [100, 200]);
  await Promise.all([bq.close(), clock.advance(60_000)]);
});
