/**
 * Opens a worker's row with two fields that release 0.20.0 was the first to write:
 *
 * - `waits`: the worker has reached its rate limit, and the key `acme` is at its cap;
 * - `hasOutbox`, which readers ignore.
 *
 * The data file is frozen: never generate it again.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { workers } from "@bq/core/operations";
import { fakeClock } from "@bq/core/testing";
import { test } from "../../fixtures/harness.ts";
import rows from "./stored_worker_row.json" with { type: "json" };

const STORED_AT_MS = 1_800_000_002_000;
const ROW_LIFE_MS = 10_000;

async function openStored(): Promise<BabelQueue> {
  const store = new MemoryCompanionStore();
  const untilMs = STORED_AT_MS + ROW_LIFE_MS;
  for (const row of rows) {
    await store.report({ id: JSON.parse(row).id, row, nowMs: STORED_AT_MS, untilMs, counts: [] });
  }
  const options = { clock: fakeClock(STORED_AT_MS), companion: defineCompanion(store) };
  return new BabelQueue(memory(), options);
}

test("a worker's row stored by 0.20.0 shows the limits that hold its messages back", async () => {
  const bq = await openStored();
  const [queue] = (await workers(bq)).queues;
  assert.deepEqual(queue?.keys, [
    { key: "acme", running: 1, waiting: 2, cap: 1, isShared: false, isAtCap: true },
  ]);
  const waits = queue.workers[0]?.waits;
  assert.equal(waits?.held, 2);
  assert.deepEqual(waits.rateLimits, [
    { max: 2, perMs: 3_600_000, hasCost: false, hasKey: false, isShared: false },
  ]);
  await bq.close();
});
