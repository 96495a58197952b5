/**
 * Tests that `findJob`, which `bq jobs show` and the inspector call, agrees with `jobs.status` about
 * a job whose outbox row is parked (`features/operations/reading/outbox_jobs.ts`).
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { DatabaseSync } from "node:sqlite";
import { BabelQueue, memory } from "@bq/core";
import { memoryCompanion } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { Outbox, OutboxRelay, sqliteStore } from "@bq/core/outbox";
import { fakeClock } from "@bq/core/testing";
import { findJob } from "../../../features/operations/changing/jobs.ts";
import { test } from "../../fixtures/harness.ts";

const EXPORT = "urn:babel:exports:run";
const MAIL = "urn:babel:mail:send";
const ID = "job-1";
const KEEP_MS = 5_000;

interface Fixture extends AsyncDisposable {
  readonly bq: BabelQueue;
  readonly clock: ReturnType<typeof fakeClock>;
  readonly jobs: Jobs;
  /** Publishes an export with the id `ID` through the outbox. */
  writeRow(): Promise<string>;
  assertRelayParksRow(): Promise<void>;
  /** Asserts the state of `ID`, by both `jobs.status` and `findJob`. */
  assertState(state: string | undefined): Promise<void>;
}

/** Exports succeed, and mails fail. */
async function setUp(): Promise<Fixture> {
  const clock = fakeClock();
  const companion = memoryCompanion();
  const bq = new BabelQueue(memory(), { companion, clock, maxAttempts: 1, onEvent() {} });
  const database = new DatabaseSync(":memory:");
  const store = sqliteStore(database);
  await store.migrate();
  const jobs = new Jobs(bq, { outbox: new Outbox(bq, store), keepMs: KEEP_MS })
    .handle(EXPORT, () => {})
    .handle(MAIL, () => Promise.reject(new Error("no mailbox")));
  return {
    bq,
    clock,
    jobs,
    writeRow: () => jobs.publish(EXPORT, {}, { messageId: ID, transaction: database }),
    async assertRelayParksRow(): Promise<void> {
      await new OutboxRelay(bq, store).flush();
      assert.equal((await store.parked()).length, 1);
    },
    async assertState(state: string | undefined): Promise<void> {
      const status = (await jobs.status(ID))?.state;
      const found = (await findJob(bq, ID, { outbox: store }))?.state;
      assert.deepEqual({ status, found }, { status: state, found: state });
    },
    async [Symbol.asyncDispose](): Promise<void> {
      await bq.close();
      database.close();
    },
  };
}

test("a parked row does not hide the failure of the job that had its id", async () => {
  await using fixture = await setUp();
  const { bq, clock, jobs, writeRow, assertRelayParksRow, assertState } = fixture;
  await jobs.publish(MAIL, {}, { messageId: ID });
  await writeRow();
  await assertRelayParksRow();

  await clock.advance(1_000);
  await bq.consume({ waitMs: 0 });
  await assertState("failed");

  // A new row with that id is a waiting job again.
  await clock.advance(1_000);
  await writeRow();
  await assertState("waiting");
});

test("a row that was parked after a cancel is no job once the id's record has expired", async () => {
  await using fixture = await setUp();
  const { bq, clock, jobs, writeRow, assertRelayParksRow, assertState } = fixture;
  await writeRow();
  await clock.advance(1_000);
  // Without the outbox, the cancel does not see the row, so the relay can only compare the times.
  await new Jobs(bq).cancel(ID);
  await assertRelayParksRow();

  await jobs.publish(EXPORT, {}, { messageId: ID });
  await bq.consume({ waitMs: 0 });
  await assertState("done");

  await clock.advance(2 * KEEP_MS);
  await assertState(undefined);
});
