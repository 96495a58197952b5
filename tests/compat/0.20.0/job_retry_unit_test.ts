/**
 * Opens a job's record with `retryAtMs`, which release 0.20.0 was the first to write. The first
 * attempt of `shop-7` has failed, and its retry is due ten minutes later.
 *
 * The data file is frozen: never generate it again.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { findJob } from "@bq/core/operations";
import { fakeClock } from "@bq/core/testing";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import entries from "./stored_job_retry.json" with { type: "json" };

const STORED_AT_MS = 1_800_000_000_000;
const MINUTE = 60_000;

test("a retrying job stored by 0.20.0 shows when its next attempt is due", async () => {
  const store = new MemoryCompanionStore();
  await store.put(entries.map((entry) => ({ ...entry, data: bytes(entry.data) })));
  const options = { clock: fakeClock(STORED_AT_MS + MINUTE), companion: defineCompanion(store) };
  const bq = new BabelQueue(memory(), options);

  const job = await findJob(bq, "shop-7");
  assert.equal(job?.state, "retrying");
  assert.equal(job.dueAtMs, STORED_AT_MS + 10 * MINUTE);
  await bq.close();
});
