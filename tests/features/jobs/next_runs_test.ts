/**
 * Tests a _next run_: the row that a job commits under its own id (`features/jobs/outbox_rows.ts`).
 * Also tests what a relay concludes from a row's age in the table.
 *
 * The clients are on a fake clock, but the SQLite table is on the real one.
 * `tests/outbox/job_chains_test.ts` runs whole chains on each database.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { NonRetriableError } from "@bq/core";
import { type SqlStore, sqlStore, withTransaction } from "@bq/core/idempotency";
import { type JobHandler, type JobPublishOptions, Jobs } from "@bq/core/jobs";
import {
  Outbox,
  type OutboxFailure,
  OutboxRelay,
  type SqlExecutor,
  sqliteStore,
  type SqlOutboxStore,
} from "@bq/core/outbox";
import { openSqlite } from "../../fixtures/databases.ts";
import { test } from "../../fixtures/harness.ts";
import { bodiesOf } from "./documents.ts";
import { type Fixture, HOUR, JOB, withJobs } from "./fixture.ts";

const ID = "sync-7";
const OWN_ID = { messageId: ID, restart: "finished" } as const;

interface ChainFixture extends Fixture {
  readonly db: SqlExecutor;
  readonly rows: SqlOutboxStore;
  readonly marks: SqlStore;
  /** Returns a handler whose first page commits page 2. It returns its page. */
  chain(options?: JobPublishOptions): JobHandler<{ page: number }>;
  /** Runs page 1, and calls `beforeEnd` after its commit. An error that it returns fails the job. */
  runFirstPage(handler: JobHandler<{ page: number }>, beforeEnd: () => unknown): Promise<void>;
  /** Makes every row due, drains the table, and returns the number of failed rows. */
  relay(): Promise<number>;
  /** Sets how long the rows have been in the table. */
  setAge(seconds: number): Promise<unknown>;
}

function testChain(title: string, check: (fixture: ChainFixture) => Promise<void>): void {
  test(title, () =>
    withJobs({}, async (fixture) => {
      const { bq, clock } = fixture;
      const { executor: db, client, close } = await openSqlite(":memory:");
      const rows = sqliteStore(client);
      const marks = sqlStore(db);
      const jobs = new Jobs(bq, { outbox: new Outbox(bq, rows) });
      const chainFixture: ChainFixture = Object.assign(fixture, {
        jobs,
        db,
        rows,
        marks,
        chain: (options: JobPublishOptions = OWN_ID) =>
          withTransaction<{ page: number }>(marks, async ({ page }, _ctx, transaction) => {
            if (page === 1) await jobs.publish(JOB, { page: 2 }, { ...options, transaction });
            return page;
          }),
        async runFirstPage(handler: JobHandler<{ page: number }>, beforeEnd: () => unknown) {
          const hasCommitted = Promise.withResolvers<void>();
          const mayEnd = Promise.withResolvers<unknown>();
          bq.use(async ({ data }, next) => {
            await next();
            if (Object(data).page !== 1) return;
            hasCommitted.resolve();
            const error = await mayEnd.promise;
            if (error instanceof Error) throw error;
          });
          jobs.handle<{ page: number }>(JOB, handler);
          await jobs.publish(JOB, { page: 1 }, OWN_ID);
          void bq.run();
          await Promise.all([hasCommitted.promise, clock.advance(1_000)]);
          try {
            mayEnd.resolve(await beforeEnd());
          } finally {
            mayEnd.resolve(undefined);
          }
          await clock.advance(1_000);
        },
        async relay() {
          await db.execute("UPDATE babelqueue_outbox SET available_at = NULL");
          const { failed } = await new OutboxRelay(bq, sqliteStore(client)).drain();
          await clock.advance(1_000);
          return failed;
        },
        setAge: (seconds: number) =>
          db.execute(
            "UPDATE babelqueue_outbox SET created_at = strftime('%Y-%m-%d %H:%M:%f', 'now', ?)",
            [`${-seconds} seconds`],
          ),
      });
      try {
        await rows.migrate();
        await marks.migrate();
        await check(chainFixture);
      } finally {
        await Promise.all([bq.close(), clock.advance(60_000)]);
        await close();
      }
    }));
}

async function countRows({ rows }: ChainFixture): Promise<{ pending: number; parked: number }> {
  const { pending, parked } = await rows.backlog();
  return { pending, parked };
}

testChain("a next run waits for its job's end, without an attempt or an event", async (fixture) => {
  await fixture.runFirstPage(fixture.chain(), async () => {
    assert.equal(await fixture.relay(), 0);
    const [row] = await fixture.db.query("SELECT attempts, last_error FROM babelqueue_outbox");
    assert.deepEqual({ ...row }, { attempts: 0, last_error: "" });
  });
  assert.equal((await fixture.jobs.status(ID))?.state, "waiting");

  await fixture.relay();
  assert.equal((await fixture.jobs.status(ID))?.result, 2);
  assert.deepEqual(fixture.seen.of("outboxFailed"), []);
});

// A negative age counts as 0, and stands for a row that the relay meets immediately.
for (
  const { ageSeconds, waitMs } of [{ ageSeconds: -3_600, waitMs: 10 }, {
    ageSeconds: 3_600,
    waitMs: 1_000,
  }]
) {
  testChain(
    `a next run aged ${ageSeconds} s is tried again after ${waitMs} ms`,
    async (fixture) => {
      const { rows } = fixture;
      const failures: OutboxFailure[] = [];
      const markFailed = rows.failed.bind(rows);
      rows.failed = (token, batch) => (failures.push(...batch), markFailed(token, batch));
      await fixture.runFirstPage(fixture.chain(), async () => {
        await fixture.setAge(ageSeconds);
        await new OutboxRelay(fixture.bq, rows).flush();
      });
      assert.deepEqual(failures.map(({ retryInMs }) => retryInMs), [waitMs]);
    },
  );
}

testChain("drain() goes on after a batch that has only a waiting next run", async (fixture) => {
  const { bq, db, rows } = fixture;
  await fixture.runFirstPage(fixture.chain(), async () => {
    await db.transaction((tx) => new Outbox(bq, rows).publish(tx, JOB, {}, { queue: "mail" }));
    const result = await new OutboxRelay(bq, rows, { batchSize: 1 }).drain();
    assert.deepEqual(result, { published: 1, failed: 0, attempted: 1 });
  });
});

testChain("a next run starts if its job fails after the commit", async (fixture) => {
  await fixture.runFirstPage(fixture.chain(), async () => {
    await fixture.relay();
    return new NonRetriableError("the middleware has failed");
  });
  // A client with the outbox would report the waiting row instead.
  assert.equal((await fixture.client().jobs.status(ID))?.state, "failed");

  await fixture.relay();
  assert.equal((await fixture.jobs.status(ID))?.result, 2);
});

for (
  const { when, offsetMs } of [
    { when: "after the publish", offsetMs: 0 },
    { when: "before the publish by its own clock", offsetMs: -HOUR },
  ]
) {
  testChain(`a cancel ${when} deletes a next run that it cannot see`, async (fixture) => {
    const { clock } = fixture;
    // This client has no outbox, so it cannot find the row.
    const operator = fixture.client({ clock: { ...clock, now: () => clock.now() + offsetMs } });
    await fixture.runFirstPage(fixture.chain(), () => operator.jobs.cancel(ID));
    await fixture.relay();

    assert.equal((await fixture.jobs.status(ID))?.state, "cancelled");
    assert.deepEqual(await countRows(fixture), { pending: 0, parked: 0 });
  });
}

testChain("a cancel between a job's end and its next run stops the chain", async (fixture) => {
  await fixture.runFirstPage(fixture.chain(), fixture.relay);
  assert.equal(await fixture.jobs.cancel(ID), true);
  await fixture.relay();

  assert.equal((await fixture.jobs.status(ID))?.state, "cancelled");
  assert.deepEqual(await countRows(fixture), { pending: 0, parked: 0 });
});

testChain("a next run is a duplicate if its id has been started again", async (fixture) => {
  await fixture.runFirstPage(fixture.chain(), fixture.relay);
  await fixture.jobs.publish(JOB, { page: 3 }, { ...OWN_ID, delayMs: HOUR });
  await fixture.relay();
  assert.deepEqual(await countRows(fixture), { pending: 0, parked: 0 });
});

const DUPLICATES: Record<string, (fixture: ChainFixture) => JobHandler<{ page: number }>> = {
  "by a handler that only calls withTransaction()": ({ chain }) => {
    const save = chain();
    return (data, ctx) => save(data, ctx);
  },
  'without restart: "finished"': ({ chain }) => chain({ messageId: ID }),
};

for (const [how, createHandler] of Object.entries(DUPLICATES)) {
  testChain(`a running job's id that is committed ${how} is a duplicate`, async (fixture) => {
    await fixture.runFirstPage(createHandler(fixture), async () => {
      assert.deepEqual(await countRows(fixture), { pending: 1, parked: 0 });
      await fixture.relay();
      assert.deepEqual(await countRows(fixture), { pending: 0, parked: 0 });
    });
    assert.equal((await fixture.jobs.status(ID))?.result, 1);
  });
}

testChain(
  "a running job's id in another database's transaction is a duplicate",
  async (fixture) => {
    const { jobs, bq, marks } = fixture;
    const other = await openSqlite(":memory:");
    try {
      const otherRows = sqliteStore(other.client);
      await otherRows.migrate();
      const handler = withTransaction(
        marks,
        () =>
          other.executor.transaction((transaction) =>
            jobs.publish(JOB, { page: 2 }, { ...OWN_ID, transaction })
          ),
      );
      await fixture.runFirstPage(handler, async () => {
        assert.equal((await new OutboxRelay(bq, otherRows).drain()).published, 1);
      });
      assert.equal((await jobs.status(ID))?.result, ID);
    } finally {
      await other.close();
    }
  },
);

testChain("a next run that seems older than an earlier job's cancel is parked", async (fixture) => {
  const { clock } = fixture;
  // This server is an hour ahead. The job that it publishes inherits the time of its cancel.
  const ahead = fixture.client({ clock: { ...clock, now: () => clock.now() + HOUR } });
  await ahead.jobs.cancel(ID);
  await ahead.jobs.publish(JOB, { page: 1 }, OWN_ID);
  await clock.advance(HOUR);
  const behind = fixture.client({ clock: { ...clock, now: () => clock.now() - 1_000 } });
  const publisher = new Jobs(behind.bq, { outbox: new Outbox(behind.bq, fixture.rows) });
  const handler = withTransaction(
    fixture.marks,
    (_data, _ctx, transaction) => publisher.publish(JOB, { page: 2 }, { ...OWN_ID, transaction }),
  );
  await fixture.runFirstPage(handler, fixture.relay);
  assert.deepEqual(await countRows(fixture), { pending: 0, parked: 1 });
});

for (
  const { what, ageSeconds, canceller, parked } of [
    { what: "parks a young row", ageSeconds: 0, canceller: "without", parked: 1 },
    { what: "deletes an old row", ageSeconds: 61, canceller: "without", parked: 0 },
    { what: "deletes a young row", ageSeconds: 0, canceller: "with", parked: 0 },
  ]
) {
  testChain(
    `a relay ${what} that seems an hour older than a cancel ${canceller} the outbox`,
    async (fixture) => {
      const { jobs, db } = fixture;
      await db.transaction((transaction) => jobs.publish(JOB, {}, { messageId: ID, transaction }));
      // The database's clock does not advance, as if the publisher's clock had been behind.
      await fixture.clock.advance(HOUR);
      await (canceller === "with" ? jobs : fixture.client().jobs).cancel(ID);
      await fixture.setAge(ageSeconds);
      await fixture.relay();

      assert.deepEqual(await countRows(fixture), { pending: 0, parked });
      assert.equal(fixture.seen.of("outboxParked").length, parked);
      assert.deepEqual(await bodiesOf(fixture.bq, "default"), []);
    },
  );
}
