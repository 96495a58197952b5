/**
 * Reads what release 0.18.0 stored and 0.17.0 did not: a job's record with bigints in the form
 * `<digits>E0`, and one with `resultError`.
 *
 * The data file is frozen: never generate it again. Its records expire in 2200.
 *
 * @module
 * @level short
 * @portable long
 */

import { BabelQueue, memory } from "@bq/core";
import { sqlCompanion } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { sqliteExecutor } from "@bq/core/sql";
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { DatabaseSync } from "node:sqlite";
import { test } from "../../fixtures/harness.ts";

async function withStoredJobs(read: (jobs: Jobs) => Promise<void>): Promise<void> {
  const sqlite = new DatabaseSync(":memory:");
  sqlite.exec(readFileSync(new URL("./stored.sqlite.sql", import.meta.url), "utf8"));
  const bq = new BabelQueue(memory(), { companion: sqlCompanion(sqliteExecutor(sqlite)) });
  try {
    await read(new Jobs(bq));
  } finally {
    await bq.close();
    sqlite.close();
  }
}

test("a job stored by 0.18.0 keeps its bigints, and its large number stays a number", () =>
  withStoredJobs(async (jobs) => {
    assert.deepEqual(await jobs.result("bigint"), {
      id: 1_234_567_890_123_456_800n,
      rows: 12,
      wei: 2 ** 60,
      text: "1234567890123456800E0",
    });
    assert.deepEqual((await jobs.status("bigint"))?.progress, { id: -9_007_199_254_740_993n });
  }));

test("a job whose result 0.18.0 could not store is done, and result() rejects", () =>
  withStoredJobs(async (jobs) => {
    assert.equal((await jobs.status("unstorable"))?.state, "done");
    await assert.rejects(jobs.result("unstorable"), { code: "invalid_data", message: /mean.*NaN/ });
  }));
