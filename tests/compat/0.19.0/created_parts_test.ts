/**
 * Runs a job whose parts a worker of release 0.19.0 created. Its record has `group.splitFrom`, and
 * the stored copy of its message has `meta.bq_parts`.
 *
 * The data file is frozen: never generate it again. The job `book` was published on 1 January 2200.
 * Its parts are the chapters 1 and 2, which have two pages each. The first pages are done, and the
 * second pages are due an hour later.
 *
 * @module
 * @level short
 * @portable long
 */

import { BabelQueue, EnvelopeCodec, memory } from "@bq/core";
import { sqlCompanion } from "@bq/core/companion";
import { type JobContext, Jobs } from "@bq/core/jobs";
import { sqliteExecutor } from "@bq/core/sql";
import { fakeClock } from "@bq/core/testing";
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { DatabaseSync } from "node:sqlite";
import { bytes } from "../../fixtures/bytes.ts";
import { advanceUntilSettled } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

const BOOK = "urn:babel:books:print";
const CHAPTER = "urn:babel:books:chapter";
const PAGE = "urn:babel:books:page";
const PUBLISHED_AT_MS = Date.UTC(2200, 0, 1);

/** Returns the message that the worker split, as the broker may deliver it again. */
function originalMessage(): Uint8Array {
  const envelope = JSON.parse(EnvelopeCodec.encode(EnvelopeCodec.make(BOOK, { name: "book" })));
  Object.assign(envelope.meta, { id: "book", created_at: PUBLISHED_AT_MS });
  return bytes(JSON.stringify(envelope));
}

test("0.19.0's job with nested created parts ignores a duplicate, and runs to its end", async () => {
  const sqlite = new DatabaseSync(":memory:");
  sqlite.exec(readFileSync(new URL("./stored_parts.sqlite.sql", import.meta.url), "utf8"));
  const clock = fakeClock(Date.UTC(2200, 0, 1, 2));
  const companion = sqlCompanion(sqliteExecutor(sqlite));
  const bq = new BabelQueue(memory(), { clock, companion, deadLetter: true });
  const ran: unknown[] = [];
  const join = async ({ name }: { name?: unknown }, ctx: JobContext): Promise<string> => {
    ran.push(name);
    return (await ctx.parts()).map(({ result }) => result).join(" ");
  };
  const after = () => (ran.push("after"), []);
  const jobs = new Jobs(bq)
    .handle(PAGE, ({ name }) => (ran.push(name), name))
    .handle(CHAPTER, join, { after })
    .handle(BOOK, join, { after });
  try {
    assert.deepEqual((await jobs.status("book"))?.parts, { total: 2, ended: 0, failed: 0 });
    await bq.publishRaw("default", originalMessage());

    void bq.run();

    assert.equal(await advanceUntilSettled(jobs.result("book"), clock), "1.1 1.2 2.1 2.2");
    assert.deepEqual(ran.toSorted(), ["1", "1.2", "2", "2.2", "book"]);
    // A message that was taken for a new job would still wait in a timer.
    assert.equal((await bq.size()).timers, 0);
  } finally {
    await advanceUntilSettled(bq.close(), clock);
    sqlite.close();
  }
});
