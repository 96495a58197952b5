/**
 * Opens workers' rows with the fields that release 0.22.0 was the first to write: `waits.share`,
 * `recent.limitPeriodMs` and `isPausedByOperator`.
 *
 * The data files are frozen: never generate them again.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { statuses, workers } from "@bq/core/operations";
import { fakeClock } from "@bq/core/testing";
import { test } from "../../fixtures/harness.ts";
import pausedRows from "./stored_paused_worker_row.json" with { type: "json" };
import sharingRows from "./stored_worker_row.json" with { type: "json" };

const STORED_AT_MS = 1_800_000_020_000;
const ROW_LIFE_MS = 10_000;

async function openStored(rows: readonly string[]): Promise<BabelQueue> {
  const store = new MemoryCompanionStore();
  const untilMs = STORED_AT_MS + ROW_LIFE_MS;
  for (const row of rows) {
    await store.report({ id: JSON.parse(row).id, row, nowMs: STORED_AT_MS, untilMs, counts: [] });
  }
  const companion = defineCompanion(store);
  return new BabelQueue(memory(), { clock: fakeClock(STORED_AT_MS), companion });
}

test("a worker's row stored by 0.22.0 gives a queue's share of a rate limit", async () => {
  await using bq = await openStored(sharingRows);
  await bq.publish("urn:babel:mails:send", {}, { queue: "free" });

  const { status } = (await statuses(bq, { queues: ["free"] }))[0]!;

  assert.match(status.reason, /shares the limit with 'paid', and gets 1 of 10 starts/);
});

test("a worker's row stored by 0.22.0 gives an operator's pause, and a limit's period", async () => {
  await using bq = await openStored(pausedRows);

  // The store has no pause, as if the operator had just lifted it.
  assert.equal((await statuses(bq, { queues: ["paid"] }))[0]!.status.label, "resuming");
  const { queues } = await workers(bq, { queues: ["free"] });
  assert.equal(queues[0]!.workers[0]!.recent.limitPeriodMs, 3_600_000);
});
