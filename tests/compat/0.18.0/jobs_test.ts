/**
 * Reads two job records that release 0.18.0 keeps longer than 0.17.0 did: an expired cancel, and
 * the failed part of a done parent that has expired.
 *
 * The data file is frozen: never generate it again. Its jobs were published on 1 January 2200, and
 * swept eight days later.
 *
 * @module
 * @level short
 * @portable long
 */

import { BabelQueue, EnvelopeCodec, memory } from "@bq/core";
import { sqlCompanion } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { planRetryJobs } from "@bq/core/operations";
import { sqliteExecutor } from "@bq/core/sql";
import { fakeClock } from "@bq/core/testing";
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { DatabaseSync } from "node:sqlite";
import { bytes, text } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";

const URN = "urn:babel:users:export";
const PUBLISHED_AT_MS = Date.UTC(2200, 0, 1);

/** Returns a message of the time at which the stored jobs were published. */
function oldMessage(id: string, more: object = {}): Uint8Array {
  const envelope = JSON.parse(EnvelopeCodec.encode(EnvelopeCodec.make(URN, {})));
  Object.assign(envelope.meta, { id, created_at: PUBLISHED_AT_MS });
  return bytes(JSON.stringify({ ...envelope, ...more }));
}

test("0.18.0's expired cancel stops its message, and its failed part can be retried", async () => {
  const sqlite = new DatabaseSync(":memory:");
  sqlite.exec(readFileSync(new URL("./stored_jobs.sqlite.sql", import.meta.url), "utf8"));
  const partId = sqlite.prepare("SELECT id FROM babelqueue_companion_timers").all()
    .map(({ id }) => text(id as Uint8Array).replace("jobs memory: ", ""))
    .find((id) => id !== "cancelled")!;
  const clock = fakeClock(Date.UTC(2200, 0, 20));
  const bq = new BabelQueue(memory(), { clock, companion: sqlCompanion(sqliteExecutor(sqlite)) });
  const ran: string[] = [];
  const jobs = new Jobs(bq).handle(URN, (_, { messageId }) => void ran.push(messageId));
  try {
    assert.equal(await jobs.status("cancelled"), undefined);
    assert.equal((await jobs.status(partId))?.state, "failed");
    const failure = { reason: "failed", failed_at: PUBLISHED_AT_MS, original_queue: "default" };
    await bq.publishRaw("default", oldMessage("cancelled"));
    await bq.publishRaw("default.dlq", oldMessage(partId, { dead_letter: failure }));
    await (await planRetryJobs(bq, { id: partId })).apply();
    await Promise.all([bq.consume({ waitMs: 0 }), clock.advance(1_000)]);
    assert.deepEqual(ran, [partId]);
    assert.equal((await bq.size()).ready, 0);
  } finally {
    await bq.close();
    sqlite.close();
  }
});
