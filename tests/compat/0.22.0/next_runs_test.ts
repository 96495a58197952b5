/**
 * Opens two outbox rows with `follows`, which release 0.22.0 was the first to write. Each is page 2
 * of a job that has committed it under its own id, and whose record is still `running`. The job
 * `versioned` has a message version, and `unversioned` has none.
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
import { OutboxRelay, sqliteStore } from "@bq/core/outbox";
import { fakeClock } from "@bq/core/testing";
import { bytes } from "../../fixtures/bytes.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import stored from "./stored_next_runs.json" with { type: "json" };

test("the next runs stored by 0.22.0 wait while their jobs run, and then start", async () => {
  const database = new DatabaseSync(":memory:");
  const store = sqliteStore(database);
  await store.migrate();
  const insert = database.prepare(
    "INSERT INTO babelqueue_outbox (queue, body, message_key, key_type, headers) " +
      "VALUES (:queue, :body, :message_key, :key_type, :headers)",
  );
  for (const row of stored.rows) insert.run(row);
  const records = new MemoryCompanionStore();
  const putRecords = (state: string): Promise<unknown> =>
    records.put(stored.records.map((entry) => ({
      ...entry,
      data: bytes(entry.data.replace('"state":"running"', `"state":"${state}"`)),
    })));
  const clock = fakeClock(1_800_000_001_000);
  const bq = new BabelQueue(memory(), { clock, companion: defineCompanion(records) });
  const jobs = new Jobs(bq).handle("urn:babel:shops:sync", ({ page }) => page);
  const relay = new OutboxRelay(bq, store);
  try {
    await putRecords("running");
    assert.deepEqual(await relay.drain(), { published: 0, failed: 0, attempted: 0 });
    assert.equal((await store.backlog()).pending, 2);

    await putRecords("done");
    await eventually(async () => {
      await relay.drain();
      return (await store.backlog()).pending === 0;
    });
    await bq.consume({ waitMs: 0 });
    assert.equal((await jobs.status("versioned"))?.result, 2);
    assert.equal((await jobs.status("unversioned"))?.result, 2);
  } finally {
    await bq.close();
    database.close();
  }
});
