/**
 * Tests the table of the SQL store: migrations, rows of the Go SDK, expired rows.
 *
 * @module
 */

import assert from "node:assert/strict";
import { type SqlExecutor, sqlStore } from "../../idempotency/mod.ts";
import { eventually, test } from "../fixtures/harness.ts";
import { clientsOfFile, tableName } from "./databases.ts";

for (const { name, ignore, open } of await clientsOfFile()) {
  const on = (behaviour: string, body: (db: SqlExecutor, table: string) => Promise<void>): void =>
    test(`sqlStore() over ${name} ${behaviour}`, async () => {
      const { executor, close } = await open();
      const table = tableName();
      try {
        await body(executor, table);
        await executor.execute(`DROP TABLE ${table}`);
      } finally {
        await close();
      }
    }, { ignore });

  on(
    "migrates as often as it is asked to, several at a time, and keeps what is there",
    async (db, table) => {
      const store = sqlStore(db, { table });
      await store.migrate();
      await store.remember("m");
      await Promise.all([store.migrate(), sqlStore(db, { table }).migrate()]);
      assert.equal(await store.seen("m"), true);
    },
  );

  on("purges expired rows, and nothing else", async (db, table) => {
    const store = sqlStore(db, { table });
    await store.migrate();
    await store.remember("kept");
    await store.remember("kept for long", 60_000);
    await store.claim("claimed", "t", 60_000);
    await store.claim("over too", "t", 1);
    await store.remember("over", 1);
    await eventually(async () => !await store.seen("over"));
    assert.equal(await store.purge(), 2);
    const [row] = await db.query(`SELECT COUNT(*) AS n FROM ${table}`);
    assert.equal(Number(row?.["n"]), 3);
  });

  on("fails a claim while there is no table", async (db, table) => {
    const store = sqlStore(db, { table });
    await assert.rejects(async () => await store.claim("m", "t", 1_000));
    await store.migrate();
  });

  if (name !== "postgres" && name !== "pg") continue;
  // Contract: C218.
  on("goes on with a table of the Go SDK, whose rows are marks", async (db, table) => {
    await db.execute(
      `CREATE TABLE ${table} (message_id TEXT PRIMARY KEY, ` +
        "created_at TIMESTAMPTZ NOT NULL DEFAULT now(), expires_at TIMESTAMPTZ NULL)",
    );
    await db.execute(`INSERT INTO ${table} (message_id) VALUES ('go')`);
    const store = sqlStore(db, { table });
    await store.migrate();
    assert.equal(await store.seen("go"), true);
    assert.deepEqual(await store.claim("go", "t", 1_000), { kind: "done" });
    await store.remember("ts", 60_000);
    const rows = await db.query(
      `SELECT message_id FROM ${table} WHERE expires_at IS NULL OR expires_at > now() ORDER BY 1`,
    );
    assert.deepEqual(rows.map((row) => row["message_id"]), ["go", "ts"], "what Go sees");
  });
}

test("sqlStore() refuses a value that is not an executor, and tables that are no names", () => {
  for (const wrong of [null, undefined, {}, { dialect: "oracle", transaction() {} }]) {
    assert.throws(() => sqlStore(wrong as never), { code: "invalid_option" });
  }
  const executor = { dialect: "sqlite", transaction() {}, query() {}, execute() {} } as never;
  for (const table of ["", "a b", "t;--", "x".repeat(64), 7 as never]) {
    assert.throws(() => sqlStore(executor, { table }), {
      code: "invalid_option",
      message: /^Cannot use table/,
    });
  }
  assert.throws(() => sqlStore(executor, { tabel: "t" } as never), /options here are table/);
});

// Contract: C218.
test("sqlStore() uses the table of the Go SDK by default", async () => {
  const statements: string[] = [];
  const execute = (statement: string) => Promise.resolve(statements.push(statement));
  await sqlStore({ dialect: "postgres", transaction() {}, execute } as never).forget("m");
  assert.match(statements.join(), /^DELETE FROM "?babelqueue_idempotency"? /);
});
