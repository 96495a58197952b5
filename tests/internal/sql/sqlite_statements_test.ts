/**
 * Tests that reusing prepared statements (`internal/sql/sqlite_statements.ts`) changes no result.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { DatabaseSync } from "node:sqlite";
import type { SqlExecutor } from "../../../internal/sql/executor.ts";
import { sqliteExecutor } from "../../../internal/sql/sqlite.ts";
import { statementOf } from "../../../internal/sql/sqlite_statements.ts";
import { openSqlite } from "../../fixtures/databases.ts";
import { test } from "../../fixtures/harness.ts";

async function rowOf(executor: SqlExecutor, sql: string, ...values: number[]): Promise<object> {
  return { ...(await executor.query(sql, values))[0] };
}

function testOnDatabase(name: string, body: (executor: SqlExecutor) => Promise<void>): void {
  test(name, async () => {
    const { executor, close } = await openSqlite(":memory:");
    await body(executor).finally(close);
  });
}

test("a database keeps its 64 most recently used statements", () => {
  const database = new DatabaseSync(":memory:");
  const select = (n: number): unknown => statementOf(database, `SELECT ${n}`);
  const statements = Array.from({ length: 64 }, (_, n) => select(n));

  select(0);
  select(64);

  assert.ok(select(0) === statements[0]);
  assert.ok(select(2) === statements[2]);
  assert.ok(select(1) !== statements[1]);
  database.close();
});

test("a reopened database prepares its statements again", async () => {
  const database = new DatabaseSync(":memory:");
  const executor = sqliteExecutor(database);
  await rowOf(executor, "SELECT 1 AS n");

  database.close();
  await assert.rejects(rowOf(executor, "SELECT 1 AS n"), /not open/);
  database.open();

  assert.deepEqual(await rowOf(executor, "SELECT 1 AS n"), { n: 1 });
  database.close();
});

test("a wrapper chooses the database for each statement", async () => {
  const databases = [new DatabaseSync(":memory:"), new DatabaseSync(":memory:")];
  databases[1]!.exec("PRAGMA user_version = 7");
  let tenant = 0;
  const executor = sqliteExecutor({ prepare: (sql) => databases[tenant]!.prepare(sql) });

  assert.deepEqual(await rowOf(executor, "PRAGMA user_version"), { user_version: 0 });
  tenant = 1;
  assert.deepEqual(await rowOf(executor, "PRAGMA user_version"), { user_version: 7 });
  for (const database of databases) database.close();
});

test("a closed database takes no write", async () => {
  const { executor, client } = await openSqlite(":memory:");
  await executor.execute("CREATE TABLE t (n)");
  const write = () => executor.transaction((tx) => tx.execute("INSERT INTO t VALUES (?)", [1]));
  await write();

  (client as DatabaseSync).close();

  await assert.rejects(write(), /closed|not open/);
});

testOnDatabase("SELECT * returns a new column at once", async (executor) => {
  await executor.execute("CREATE TABLE t AS SELECT 1 AS a");
  await rowOf(executor, "SELECT * FROM t");

  await executor.execute("ALTER TABLE t ADD COLUMN b DEFAULT 2");

  assert.deepEqual(await rowOf(executor, "SELECT * FROM t"), { a: 1, b: 2 });
});

testOnDatabase("a statement without values does not get earlier ones", async (executor) => {
  assert.deepEqual(await rowOf(executor, "SELECT ? AS n", 1), { n: 1 });
  assert.deepEqual(await rowOf(executor, "SELECT ? AS n"), { n: null });
});

testOnDatabase("each new busy_timeout is restored after a statement", async (executor) => {
  for (const timeout of [100, 200, 100, 0, 200]) {
    await executor.query(`PRAGMA busy_timeout = ${timeout}`);
    assert.deepEqual(await rowOf(executor, "SELECT timeout FROM pragma_busy_timeout"), {
      timeout: 0,
    });
    assert.deepEqual(await rowOf(executor, "PRAGMA busy_timeout"), { timeout });
  }
});
