/**
 * Tests what follows on each database when a relay _parks_ (gives up on) the row of a job
 * (`outbox/claims.ts` and `features/jobs/committed_jobs.ts`).
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue, memory, NonRetriableError } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { Outbox, OutboxRelay, type SqlExecutor, type SqlOutboxStore } from "@bq/core/outbox";
import { type FakeClock, fakeClock } from "@bq/core/testing";
import { clientsOfFile } from "../fixtures/databases.ts";
import { testsOver } from "./sql_fixture.ts";

const SUMMARISE = "urn:babel:docs:summarise";
const TRANSLATE = "urn:babel:docs:translate";
const ID = "doc-7";

/** Publishes jobs with the id `ID`. They return their `text`, or fail if that is "broken". */
class App implements AsyncDisposable {
  readonly clock: FakeClock = fakeClock();
  readonly jobs: Jobs;
  readonly #bq = new BabelQueue(memory(), { companion: true, clock: this.clock, onEvent() {} });
  readonly #db: SqlExecutor;
  readonly #relay: OutboxRelay;

  constructor(db: SqlExecutor, store: SqlOutboxStore) {
    this.#db = db;
    this.#relay = new OutboxRelay(this.#bq, store);
    this.jobs = new Jobs(this.#bq, { outbox: new Outbox(this.#bq, store) });
    for (const urn of [SUMMARISE, TRANSLATE]) {
      this.jobs.handle<{ text: string }>(urn, ({ text }) => {
        if (text === "broken") throw new NonRetriableError(text);
        return text;
      });
    }
  }

  async commitAndRun(urn: string, text: string): Promise<void> {
    const options = { messageId: ID, restart: "finished" } as const;
    await this.#db.transaction((transaction) =>
      this.jobs.publish(urn, { text }, { ...options, transaction })
    );
    await this.#relay.drain();
    await this.clock.advance(1_000);
    await this.#bq.consume({ waitMs: 0 });
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#bq.close();
  }
}

for (const client of await clientsOfFile()) {
  const testOutbox = testsOver(client);

  testOutbox(
    "reports a job with a taken id as failed until its row is discarded",
    async ({ db, store }) => {
      await using app = new App(db, store);
      await app.commitAndRun(SUMMARISE, "summary");
      await app.commitAndRun(TRANSLATE, "translation");
      await assert.rejects(app.jobs.result(ID), { code: "job_failed" });

      assert.equal(await store.discard((await store.parked()).map(({ id }) => id)), 1);
      assert.equal(await app.jobs.result(ID), "summary");
    },
  );

  testOutbox(
    "runs the jobs after a parked row, and reports their own outcomes",
    async ({ db, store }) => {
      await using app = new App(db, store);
      await app.commitAndRun(SUMMARISE, "first");
      await app.commitAndRun(TRANSLATE, "translation");

      await app.commitAndRun(SUMMARISE, "second");
      assert.equal(await app.jobs.result(ID), "second");

      await app.commitAndRun(SUMMARISE, "broken");
      assert.equal((await app.jobs.status(ID))?.error?.message, "broken");
      assert.equal((await store.backlog()).parked, 1);
    },
  );
}
