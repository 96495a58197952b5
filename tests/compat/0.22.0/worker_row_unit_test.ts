/**
 * Opens a worker's row with `waits.share`, which release 0.22.0 was the first to write.
 *
 * The data file is frozen: never generate it again.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { statuses } from "@bq/core/operations";
import { fakeClock } from "@bq/core/testing";
import { test } from "../../fixtures/harness.ts";
import rows from "./stored_worker_row.json" with { type: "json" };

const STORED_AT_MS = 1_800_000_020_000;
const ROW_LIFE_MS = 10_000;

test("a worker's row stored by 0.22.0 gives a queue's share of a rate limit", async () => {
  const store = new MemoryCompanionStore();
  const untilMs = STORED_AT_MS + ROW_LIFE_MS;
  for (const row of rows) {
    await store.report({ id: JSON.parse(row).id, row, nowMs: STORED_AT_MS, untilMs, counts: [] });
  }
  const companion = defineCompanion(store);
  await using bq = new BabelQueue(memory(), { clock: fakeClock(STORED_AT_MS), companion });
  await bq.publish("urn:babel:mails:send", {}, { queue: "free" });

  const { status } = (await statuses(bq, { queues: ["free"] }))[0]!;

  assert.match(status.reason, /shares the limit with 'paid', and gets 1 of 10 starts/);
});
