/**
 * Runs two parents that release 0.18.0 stored. Their messages have no `meta.bq_parts`.
 *
 * The data file is frozen: never generate it again. Each parent was published on 1 January 2200
 * with two parts, of which the second is due an hour later. The first part of `whole` is done, and
 * that of `damaged` has failed.
 *
 * @module
 * @level short
 * @portable long
 */

import { BabelQueue, memory } from "@bq/core";
import { sqlCompanion } from "@bq/core/companion";
import { type JobHandleOptions, Jobs } from "@bq/core/jobs";
import { sqliteExecutor } from "@bq/core/sql";
import { fakeClock } from "@bq/core/testing";
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { DatabaseSync } from "node:sqlite";
import { advanceUntilSettled } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

const BOOK = "urn:babel:books:print";
const PAGE = "urn:babel:books:page";

const CASES: readonly { what: string; options: JobHandleOptions; damaged: string }[] = [
  { what: "fails with its failed part", options: {}, damaged: "job_failed" },
  {
    what: "runs despite a failed part with `allowFailedParts`",
    options: { allowFailedParts: true },
    damaged: "failed done",
  },
  {
    what: "is not split again by a handler with `after`",
    options: { after: () => [{ message: PAGE, data: {} }] },
    damaged: "job_failed",
  },
];

for (const { what, options, damaged } of CASES) {
  test(`0.18.0's parent runs once its parts are done, and ${what}`, async () => {
    const sqlite = new DatabaseSync(":memory:");
    sqlite.exec(readFileSync(new URL("./stored_parents.sqlite.sql", import.meta.url), "utf8"));
    const clock = fakeClock(Date.UTC(2200, 0, 1, 2));
    const companion = sqlCompanion(sqliteExecutor(sqlite));
    const bq = new BabelQueue(memory(), { clock, companion, deadLetter: true, onEvent() {} });
    const jobs = new Jobs(bq).handle(PAGE, ({ name }) => name).handle(
      BOOK,
      async (_, ctx) => (await ctx.parts()).map(({ state }) => state).join(" "),
      options,
    );
    const outcomeOf = (id: string) =>
      advanceUntilSettled(jobs.result(id).catch(({ code }) => code), clock);
    try {
      void bq.run();
      assert.equal(await outcomeOf("whole"), "done done");
      assert.equal(await outcomeOf("damaged"), damaged);
    } finally {
      await advanceUntilSettled(bq.close(), clock);
      sqlite.close();
    }
  });
}
