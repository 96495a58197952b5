/**
 * Opens a job's record with `mayLackMessage`, which release 0.20.0 was the first to write. A worker
 * has made the record of `export-7` after a reconnect, and the first attempt has failed. The broker
 * has no message for the retry.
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
import entries from "./stored_lost_message.json" with { type: "json" };

const EXPORT = "urn:babel:users:export";
const STORED_AT_MS = 1_800_000_000_000;
const MINUTE = 60_000;

test("a repeated publish completes a job that 0.20.0 stored as perhaps lacking its message", async () => {
  const clock = fakeClock(STORED_AT_MS + MINUTE);
  const store = new MemoryCompanionStore();
  await store.put(entries.map((entry) => ({ ...entry, data: bytes(entry.data) })));
  const bq = new BabelQueue(memory(), { clock, companion: defineCompanion(store) });
  const jobs = new Jobs(bq).handle(EXPORT, () => "exported");
  assert.equal((await jobs.status("export-7"))?.state, "retrying");

  await jobs.publish(EXPORT, {}, { messageId: "export-7" });
  await Promise.all([bq.consume({ waitMs: 0 }), clock.advance(1_000)]);

  assert.equal((await jobs.status("export-7"))?.result, "exported");
  await Promise.all([bq.close(), clock.advance(MINUTE)]);
});
