/**
 * Tests the errors for objects that the outbox cannot use as a database client
 * (`outbox/clients.ts`). A _runner_ is the adapter through which the outbox runs SQL.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { drizzle } from "drizzle-orm/node-postgres";
import { Kysely, MysqlDialect } from "kysely";
import { createPool } from "mysql2/promise";
import { toRunner } from "../../outbox/clients.ts";
import { mysqlStore, postgresStore, sqliteStore } from "../../outbox/mod.ts";
import { test } from "../fixtures/harness.ts";

test("toRunner() rejects an unwrapped Drizzle database, and suggests drizzleRunner", () => {
  assert.throws(() => toRunner("postgres", drizzle.mock()), /drizzleRunner/);
});

test("toRunner() rejects an unwrapped Kysely database, and suggests kyselyRunner", () => {
  const kysely = new Kysely({ dialect: new MysqlDialect({ pool: {} as never }) });
  assert.throws(() => toRunner("mysql", kysely), /kyselyRunner/);
});

test("toRunner() rejects a Drizzle database for SQLite, and suggests its $client", () => {
  assert.throws(() => toRunner("sqlite", drizzle.mock()), /'\$client'/);
});

const noResult = (): Promise<void> => Promise.resolve();

/** Objects that have a client's method names, but not its behaviour. */
const LOOKALIKES = [
  {
    what: "a PostgreSQL client whose query() resolves to nothing",
    store: postgresStore(),
    client: { query: noResult },
  },
  {
    what: "a runner whose query() resolves to nothing",
    store: postgresStore(),
    client: { dialect: "postgres", query: noResult, execute: noResult },
  },
  { what: "a MySQL client without execute()", store: mysqlStore(), client: { query: noResult } },
  {
    what: "a SQLite client whose prepare() resolves to nothing",
    store: sqliteStore(),
    client: { prepare: noResult },
  },
  {
    what: "a SQLite client whose prepare().all() resolves to nothing",
    store: sqliteStore(),
    client: { prepare: () => ({ all: noResult }) },
  },
];

for (const { what, store, client } of LOOKALIKES) {
  test(`save() rejects with invalid_option for ${what}`, async () => {
    await assert.rejects(store.save("{}", "orders", {}, client), { code: "invalid_option" });
  });
}

test("toRunner() rejects a callback-style mysql2 pool before it runs a statement", async () => {
  const promisePool = createPool({ host: "127.0.0.1" });
  const statements: string[] = [];
  const record = (sql: string): void => void statements.push(sql);
  Object.assign(promisePool.pool, { query: record, execute: record });
  assert.throws(
    () => toRunner("mysql", promisePool.pool),
    /call its promise\(\) method and pass the result/,
  );
  await promisePool.end();
  assert.deepEqual(statements, []);
});
