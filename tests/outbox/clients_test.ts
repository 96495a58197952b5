/**
 * The refusal of a query builder that is given without its runner.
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

test("a bare query builder is refused with the name of its runner", () => {
  assert.throws(() => toRunner("postgres", drizzle.mock()), /drizzleRunner/);
  const kysely = new Kysely({ dialect: new MysqlDialect({ pool: {} as never }) });
  assert.throws(() => toRunner("mysql", kysely), /kyselyRunner/);
  assert.throws(() => toRunner("sqlite", drizzle.mock()), /'\$client'/);
});

test("an object that only has the method names of a client is refused with a clear error", async () => {
  const nothing = (): Promise<void> => Promise.resolve();
  const cases = [
    { store: postgresStore(), given: { query: nothing } },
    { store: postgresStore(), given: { dialect: "postgres", query: nothing, execute: nothing } },
    { store: mysqlStore(), given: { query: nothing } },
    { store: sqliteStore(), given: { prepare: nothing } },
    { store: sqliteStore(), given: { prepare: () => ({ all: nothing }) } },
  ];
  for (const { store, given } of cases) {
    await assert.rejects(store.save("{}", "orders", {}, given), { code: "invalid_option" });
  }
});

test("a pool of mysql2 that takes callbacks is refused before it runs a statement", async () => {
  const promised = createPool({ host: "127.0.0.1" });
  assert.throws(
    () => toRunner("mysql", promised.pool),
    /call its promise\(\) method and pass the result/,
  );
  await promised.end();
});
