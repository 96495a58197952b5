/**
 * Opens a worker's row with the fields of `waits` that release 0.21.0 was the first to write:
 *
 * - `keys[].inLine` and `othersInLine`: the count of a fair queue's backlog in the companion;
 * - `rateLimits[].name`.
 *
 * The data file is frozen: never generate it again.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { planErase, statuses } from "@bq/core/operations";
import { fakeClock } from "@bq/core/testing";
import { test } from "../../fixtures/harness.ts";
import rows from "./stored_worker_row.json" with { type: "json" };

const STORED_AT_MS = 1_800_000_020_000;
const ROW_LIFE_MS = 10_000;
const DAY_MS = 86_400_000;

async function openStoredAt(nowMs: number): Promise<BabelQueue> {
  const store = new MemoryCompanionStore();
  const untilMs = STORED_AT_MS + ROW_LIFE_MS;
  for (const row of rows) {
    await store.report({ id: JSON.parse(row).id, row, nowMs: STORED_AT_MS, untilMs, counts: [] });
  }
  return new BabelQueue(memory(), { clock: fakeClock(nowMs), companion: defineCompanion(store) });
}

test("a worker's row stored by 0.21.0 counts a key's fair backlog, and names its limit", async () => {
  const bq = await openStoredAt(STORED_AT_MS);
  await bq.publish("urn:babel:mails:send", {});
  const { keys, status } = (await statuses(bq, { queues: ["default"] }))[0]!;
  assert.deepEqual(keys?.[0], {
    key: "acme",
    running: 2,
    waiting: 21 + 77, // In the worker, and in the line.
    cap: 2,
    isShared: true,
    isAtCap: true,
  });
  assert.match(status.reason, /rate limit 'requests' of 3 messages per hour/);
  await bq.close();
});

test("an erasure is not complete until a dead worker's row with that key expires", async () => {
  const nowMs = STORED_AT_MS + 3_600_000;
  const bq = await openStoredAt(nowMs);
  const { completeAtMs } = await planErase(bq, { where: "data.customer:acme", outbox: false });
  assert.equal(completeAtMs, nowMs + 2 * DAY_MS);
  await bq.close();
});
