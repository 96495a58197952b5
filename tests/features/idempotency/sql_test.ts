/**
 * Tests the table of the SQL store: migrations, rows of the Go SDK, expired rows.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import mysql from "mysql2/promise";
import { BabelQueue, memory } from "../../../mod.ts";
import {
  idempotent,
  mysqlExecutor,
  type SqlExecutor,
  sqlStore,
} from "../../../features/idempotency/mod.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { envelope, URN } from "../../fixtures/client.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { clientsOfFile, tableName } from "../../fixtures/databases.ts";

for (const { name, ignore, open, url } of await clientsOfFile()) {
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

  on(
    "fails a message whose id is too long for a table of the user, and goes on",
    async (db, table) => {
      const store = sqlStore(db, { table });
      await store.migrate();
      // SQLite has no lengths.
      if (db.dialect === "sqlite") return;
      const change = db.dialect === "mysql" ? "MODIFY message_id" : "ALTER message_id TYPE";
      await db.execute(`ALTER TABLE ${table} ${change} VARCHAR(36)`);
      const outages: unknown[] = [];
      const bq = new BabelQueue(memory(), {
        maxAttempts: 1,
        deadLetter: true,
        onEvent: (event) => void (event.type === "dependencyFailed" && outages.push(event.error)),
      });
      bq.use(idempotent(store));
      bq.handle(URN, () => {});
      for (const id of ["x".repeat(37), "short"]) {
        await bq.publishRaw(
          "default",
          bytes(envelope({ meta: `{"id":"${id}","schema_version":1}` })),
        );
      }
      const { deadLettered, handled } = await bq.consume({ waitMs: 0 });
      await bq.close();
      assert.deepEqual([deadLettered, handled, outages], [1, 1, []]);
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

  on("purges in steps of 500 rows", async (db, table) => {
    const counts: number[] = [];
    const execute: SqlExecutor["execute"] = async (sql, values) =>
      counts[counts.push(await db.execute(sql, values)) - 1]!;
    await sqlStore(db, { table }).migrate();
    const past = db.dialect === "sqlite" ? "1" : "'2020-01-01'";
    const rows = Array.from(
      { length: 1_100 },
      (_, n) => `('m${n}', ${past}, ${past}, ${n % 2 ? "'t'" : "NULL"})`,
    );
    await db.execute(`INSERT INTO ${table} VALUES ${rows.join()}`);
    assert.equal(await sqlStore({ ...db, execute }, { table }).purge(), 1_100);
    assert.deepEqual(counts, [500, 500, 100]);
  });

  on("keeps a claim that is extended beside its row, until it is released", async (db, table) => {
    const store = sqlStore(db, { table });
    await store.migrate();
    await store.extend("m", "t", 60_000, true);
    await store.claim("m", "t", 1);
    await store.remember("over", 1);
    await eventually(async () => !await store.seen("over"));
    assert.equal(await store.purge(), 1);
    assert.equal((await store.claim("m", "other", 60_000)).kind, "inProgress");
    await store.release("m", "t");
    assert.deepEqual(await db.query(`SELECT 1 FROM ${table}`), []);
  });

  on(
    "takes a reserved word and a schema, and opens a table that was made without quotes",
    async (db, table) => {
      // Deno allows ATTACH only with every permission, and SQLite has this second schema without it.
      const schema = db.dialect === "sqlite" ? "temp" : `S${table}`;
      if (db.dialect !== "sqlite") await db.execute(`CREATE SCHEMA ${schema}`);
      await sqlStore(db, { table }).migrate();
      await sqlStore(db, { table }).remember("old");
      await db.execute(`CREATE TABLE ${schema}.Marks AS SELECT * FROM ${table}`);
      const [old, order] = ["Marks", "order"].map((table) => sqlStore(db, { table, schema }));
      for (const store of [old!, order!, order!]) await store.migrate();
      assert.deepEqual([await old!.seen("old"), await order!.seen("old")], [true, false]);
      assert.deepEqual(await order!.claim("m", "t", 60_000), { kind: "claimed" });
      await order!.remember("m", 1);
      await eventually(async () => await order!.purge() === 1);
      if (db.dialect === "sqlite") return;
      await db.execute(`DROP SCHEMA ${schema}${db.dialect === "postgres" ? " CASCADE" : ""}`);
    },
  );

  if (name.startsWith("mysql2")) {
    on("works with rowsAsArray and sql_safe_updates", async (_, table) => {
      const pool = mysql.createPool({ uri: url!(), rowsAsArray: true, connectionLimit: 1 });
      try {
        await pool.query("SET sql_safe_updates = 1");
        const store = sqlStore(mysqlExecutor(pool), { table });
        await store.migrate();
        assert.deepEqual(await store.claim("m", "t", 60_000), { kind: "claimed" });
        assert.equal(await store.extend("m", "t", 90_000), true);
        await store.release("m", "t");
        await store.claim("m", "t", 60_000);
        assert.equal(
          await store.executor.transaction((tx) => store.complete(tx, "m", "t", 0)),
          true,
        );
        assert.deepEqual(await store.claim("m", "u", 60_000), { kind: "done" });
        await store.forget("m");
        await store.remember("over", 1);
        await eventually(async () => await store.purge() === 1);
      } finally {
        await pool.end();
      }
    });
  }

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
  assert.throws(() => sqlStore(executor, { table: "postgres://app:hunter2@db" }), {
    message: /^Cannot use table 'postgres:\/\/\*\*\*@db'/,
  });
  assert.throws(() => sqlStore(executor, { tabel: "t" } as never), /valid options are table/);
});

// Contract: C218.
test("sqlStore() uses the table of the Go SDK by default", async () => {
  const statements: string[] = [];
  const execute = (statement: string) => Promise.resolve(statements.push(statement));
  const query = () => Promise.resolve([]);
  await sqlStore({ dialect: "postgres", transaction() {}, query, execute } as never).forget("m");
  assert.match(statements.join(), /^DELETE FROM "?babelqueue_idempotency"? /);
});
