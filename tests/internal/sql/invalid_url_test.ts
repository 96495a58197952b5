/**
 * Tests that no call on a `pg` pool reveals the password of an invalid URL (`rethrowWithoutUrl` in
 * `internal/util/sql_errors.ts`). The pool fails before it opens a socket, so no server is needed.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { inspect } from "node:util";
import { postgresStore } from "@bq/core/outbox";
import { drizzleRunner, kyselyRunner, pgExecutor } from "@bq/core/sql";
import { pgRunner } from "../../../internal/sql/postgres.ts";
import { sql as drizzleSql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { Kysely, PostgresDialect, sql as kyselySql } from "kysely";
import pg from "pg";
import { test } from "../../fixtures/harness.ts";

const CALLS: Readonly<Record<string, (pool: pg.Pool) => Promise<unknown>>> = {
  "a query": (pool) => pgExecutor(pool).query("SELECT 1"),
  "a transaction": (pool) => pgExecutor(pool).transaction(() => Promise.resolve()),
  "an outbox's listen()": (pool) => postgresStore(pool).listen!(() => {}, AbortSignal.abort()),
  "a query through Drizzle": (pool) => drizzleRunner(drizzle(pool), drizzleSql).query("SELECT 1"),
  "a query through Kysely": (pool) =>
    kyselyRunner(new Kysely({ dialect: new PostgresDialect({ pool }) }), kyselySql)
      .query("SELECT 1"),
};

for (const [name, call] of Object.entries(CALLS)) {
  for (const password of ["canary#word", "canary/word"]) {
    test(`${name} says to percent-encode the password ${password}, and hides it`, async () => {
      const pool = new pg.Pool({ connectionString: `postgres://app:${password}@127.0.0.1:1/shop` });
      await assert.rejects(call(pool), (error: Error) => {
        assert.match(error.message, /URL is invalid\. Percent-encode/);
        assert.doesNotMatch(inspect(error, { depth: 8 }), /canary/);
        return true;
      });
    });
  }
}

test("a server's error is kept even if its message begins with 'Invalid URL'", async () => {
  const error = Object.assign(new pg.DatabaseError("Invalid URL: htp:/x", 0, "error"), {
    code: "23514",
  });
  const runner = pgRunner({ query: () => Promise.reject(error) });
  await assert.rejects(runner.execute("INSERT INTO links VALUES ('htp:/x')"), error);
});
