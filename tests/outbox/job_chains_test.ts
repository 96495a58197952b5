/**
 * Tests a _chain_ on real databases: a job whose whole handler is `withTransaction` commits its next
 * page under its own id (`features/jobs/outbox_rows.ts`). A relay always meets that row between the
 * commit and the job's end. `tests/features/jobs/next_runs_test.ts` has the finer rules.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue, DeferError, memory } from "@bq/core";
import { sqlStore, withTransaction } from "@bq/core/idempotency";
import { Jobs } from "@bq/core/jobs";
import { Outbox, OutboxRelay } from "@bq/core/outbox";
import { recorder } from "@bq/core/testing";
import {
  CLIENT_OPENERS,
  clientsOfFile,
  type OpenDatabase,
  tableName,
} from "../fixtures/databases.ts";
import { eventually, test } from "../fixtures/harness.ts";
import { STORE_FACTORIES } from "./sql_fixture.ts";

const SYNC = "urn:babel:shops:sync";
const LAST_PAGE = 4;

interface Tables {
  readonly rows: string;
  readonly marks: string;
}

async function createTables({ executor, client }: OpenDatabase): Promise<Tables> {
  const tables = { rows: tableName(), marks: tableName() };
  await STORE_FACTORIES[executor.dialect](client, { table: tables.rows }).migrate();
  await sqlStore(executor, { table: tables.marks }).migrate();
  return tables;
}

/**
 * Page 1 has a generated id, and so no message version. Page 2 publishes with `tx.client`. Page 3 is
 * interrupted after its commit, and delivered again.
 */
async function assertChainRuns({ executor, client }: OpenDatabase, tables: Tables): Promise<void> {
  const seen = recorder();
  const bq = new BabelQueue(memory(), { companion: true, onEvent: seen });
  const store = STORE_FACTORIES[executor.dialect](client, { table: tables.rows });
  const marks = sqlStore(executor, { table: tables.marks });
  const jobs = new Jobs(bq, { outbox: new Outbox(bq, store) });
  const relay = new OutboxRelay(bq, store);
  const pages: number[] = [];
  let wasInterrupted = false;
  bq.use(async (_ctx, next) => {
    await next();
    await relay.drain();
    if (pages.at(-1) !== 3 || wasInterrupted) return;
    wasInterrupted = true;
    throw new DeferError(0);
  });
  jobs.handle<{ page: number }>(
    SYNC,
    withTransaction(marks, async ({ page }, { messageId }, tx) => {
      pages.push(page);
      if (page === LAST_PAGE) return;
      const transaction = page === 2 ? tx.client : tx;
      await jobs.publish(SYNC, { page: page + 1 }, { transaction, messageId, restart: "finished" });
    }),
  );
  try {
    const id = await jobs.publish(SYNC, { page: 1 });
    void bq.run();
    await eventually(async () => {
      await relay.drain();
      return (await jobs.status(id))?.state === "done";
    });

    assert.deepEqual(pages, [1, 2, 3, 4]);
    assert.deepEqual(await store.backlog(), { pending: 0, parked: 0, oldestMs: 0 });
    assert.deepEqual(seen.of("outboxFailed"), []);
  } finally {
    await bq.close();
  }
}

for (const { name, ignore, open, url } of await clientsOfFile()) {
  test(`with ${name}, each page of a chain runs once`, async () => {
    const database = await open();
    try {
      await assertChainRuns(database, await createTables(database));
    } finally {
      await database.close();
    }
  }, { ignore });

  // SQLite has no users, and one client is enough for each server.
  if (url === undefined || (name !== "pg" && !name.startsWith("mysql2"))) continue;

  test(`with ${name}, a user who cannot create tables runs a chain`, async () => {
    const owner = await open();
    const isPostgres = owner.executor.dialect === "postgres";
    const username = tableName();
    // Without TLS, `mysql2` refuses to send a password to MySQL.
    const password = name === "mysql2 on MySQL" ? "" : "secret";
    const userUrl = Object.assign(new URL(url()), { username, password });
    const user = CLIENT_OPENERS[isPostgres ? "pg" : "mysql2"](userUrl.href);
    try {
      const tables = await createTables(owner);
      const withPassword = isPostgres ? "PASSWORD" : "IDENTIFIED BY";
      await owner.executor.execute(`CREATE USER ${username} ${withPassword} '${password}'`);
      for (const table of [tables.rows, tables.marks]) {
        await owner.executor.execute(
          `GRANT SELECT, INSERT, UPDATE, DELETE ON ${table} TO ${username}`,
        );
      }
      await assert.rejects(
        user.executor.execute(`CREATE TABLE ${tableName()} (n INT)`),
        /(permission|CREATE command) denied/,
      );

      await assertChainRuns(user, tables);
    } finally {
      await Promise.all([owner.close(), user.close()]);
    }
  }, { ignore });
}
