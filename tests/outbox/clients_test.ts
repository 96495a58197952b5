/**
 * The refusal of a query builder that is given without its runner.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { drizzle } from "drizzle-orm/node-postgres";
import { Kysely, MysqlDialect } from "kysely";
import { runnerOf } from "../../outbox/clients.ts";
import { test } from "../fixtures/harness.ts";

test("a bare query builder is refused with the name of its runner", () => {
  assert.throws(() => runnerOf("postgres", drizzle.mock()), /drizzleRunner\(tx, sql\)/);
  const kysely = new Kysely({ dialect: new MysqlDialect({ pool: {} as never }) });
  assert.throws(() => runnerOf("mysql", kysely), /kyselyRunner\(tx, sql, "mysql"\)/);
  assert.throws(() => runnerOf("postgres", {}), /or a runner$/);
});
