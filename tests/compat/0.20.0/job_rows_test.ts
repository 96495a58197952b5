/**
 * Opens the outbox rows of two jobs, which release 0.20.0 was the first to write:
 *
 * - `started` has run and failed, but its relay died before it deleted the row. Its record lists
 *   the row in `spentRows`.
 * - `committed` has only its row, with a queue, a header and `restart: "finished"`.
 *
 * The data file is frozen: never generate it again.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { DatabaseSync } from "node:sqlite";
import { BabelQueue, memory } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { Outbox, OutboxRelay, sqliteStore } from "@bq/core/outbox";
import { fakeClock } from "@bq/core/testing";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import stored from "./stored_job_rows.json" with { type: "json" };

test("of two job rows stored by 0.20.0, only the one that is not spent starts its job", async () => {
  const database = new DatabaseSync(":memory:");
  const store = sqliteStore(database);
  await store.migrate();
  const insert = database.prepare(
    "INSERT INTO babelqueue_outbox (queue, body, message_key, key_type, headers) " +
      "VALUES (:queue, :body, :message_key, :key_type, :headers)",
  );
  for (const row of stored.rows) insert.run(row);
  const records = new MemoryCompanionStore();
  await records.put(stored.records.map((entry) => ({ ...entry, data: bytes(entry.data) })));
  const clock = fakeClock(1_800_000_000_000);
  const bq = new BabelQueue(memory(), { clock, companion: defineCompanion(records) });
  const jobs = new Jobs(bq, { outbox: new Outbox(bq, store) });
  jobs.handle("urn:babel:reports:build", (data, { headers }) => ({ ...data, ...headers }));
  try {
    assert.equal((await jobs.status("committed"))?.state, "waiting");

    assert.equal((await new OutboxRelay(bq, store).drain()).published, 2);
    await bq.consume({ queue: "reports", waitMs: 0 });

    assert.deepEqual(await jobs.result("committed"), { pages: 3, tenant: "7" });
    assert.equal((await jobs.status("started"))?.state, "failed");
  } finally {
    await bq.close();
    database.close();
  }
});
