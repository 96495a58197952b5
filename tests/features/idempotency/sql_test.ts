/**
 * Tests how `sqlStore` migrates, purges and shares its table (`features/idempotency/sql_store.ts`).
 *
 * A message's row is a _claim_ (an expiring lock) while the message is being handled, and a _mark_
 * afterwards. `remember` writes a mark, and `seen` checks for one. In the calls below, "m" is a
 * message id, and "t" and "u" are the tokens of two claims.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { inspect } from "node:util";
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
  const testOnDatabase = (
    behaviour: string,
    body: (db: SqlExecutor, table: string) => Promise<void>,
  ): void =>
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

  testOnDatabase(
    "keeps existing marks when migrate() runs repeatedly and concurrently",
    async (db, table) => {
      const store = sqlStore(db, { table });
      await store.migrate();
      await store.remember("m");
      await Promise.all([store.migrate(), sqlStore(db, { table }).migrate()]);
      assert.equal(await store.seen("m"), true);
    },
  );

  testOnDatabase(
    "dead-letters a message whose id is too long for a custom column, and handles the next message",
    async (db, table) => {
      const store = sqlStore(db, { table });
      await store.migrate();
      // SQLite does not enforce column lengths.
      if (db.dialect === "sqlite") return;
      const change = db.dialect === "mysql" ? "MODIFY message_id" : "ALTER message_id TYPE";
      await db.execute(`ALTER TABLE ${table} ${change} VARCHAR(36)`);
      const outages: unknown[] = [];
      const bq = new BabelQueue(memory(), {
        maxAttempts: 1,
        deadLetter: true,
        onEvent: (event) => {
          if (event.type === "dependencyFailed") outages.push(event.error);
        },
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
      assert.deepEqual({ deadLettered, handled }, { deadLettered: 1, handled: 1 });
      assert.deepEqual(outages, []);
    },
  );

  testOnDatabase("purges expired rows, and nothing else", async (db, table) => {
    const store = sqlStore(db, { table });
    await store.migrate();
    await store.remember("kept");
    await store.remember("kept for long", 60_000);
    await store.claim("claimed", "t", 60_000);
    await store.claim("over too", "t", 1);
    await store.remember("over", 1);
    await eventually(async () => !await store.seen("over"));
    // Of the five rows, only the claim and the mark that lasted 1 ms have expired.
    assert.equal(await store.purge(), 2);
    const [row] = await db.query(`SELECT COUNT(*) AS n FROM ${table}`);
    assert.equal(Number(row?.["n"]), 3);
  });

  testOnDatabase("purges at most 500 rows per statement", async (db, table) => {
    const deletedCounts: number[] = [];
    const execute: SqlExecutor["execute"] = async (sql, values) => {
      const count = await db.execute(sql, values);
      deletedCounts.push(count);
      return count;
    };
    await sqlStore(db, { table }).migrate();
    const past = db.dialect === "sqlite" ? "1" : "'2020-01-01'";
    // All rows have expired. Those with a token are claims, and the others are marks.
    const rows = Array.from(
      { length: 1_100 },
      (_, n) => `('m${n}', ${past}, ${past}, ${n % 2 ? "'t'" : "NULL"})`,
    );
    await db.execute(`INSERT INTO ${table} VALUES ${rows.join()}`);
    assert.equal(await sqlStore({ ...db, execute }, { table }).purge(), 1_100);
    assert.deepEqual(deletedCounts, [500, 500, 100]);
  });

  testOnDatabase(
    "keeps a claim that a separate lease row extends, and deletes both rows on release",
    async (db, table) => {
      const store = sqlStore(db, { table });
      await store.migrate();
      // With `true`, `extend` writes the lease row. The claim's own row lasts only 1 ms.
      await store.extend("m", "t", 60_000, true);
      await store.claim("m", "t", 1);
      await store.remember("over", 1);
      await eventually(async () => !await store.seen("over"));
      // Only the expired mark is purged.
      assert.equal(await store.purge(), 1);
      assert.equal((await store.claim("m", "other", 60_000)).kind, "inProgress");

      await store.release("m", "t");
      assert.deepEqual(await db.query(`SELECT 1 FROM ${table}`), []);
    },
  );

  testOnDatabase(
    "accepts a schema, a reserved word as the table name, and a table created without quotes",
    async (db, table) => {
      // Deno allows ATTACH only with all permissions, so use SQLite's built-in `temp` schema.
      const schema = db.dialect === "sqlite" ? "temp" : `S${table}`;
      if (db.dialect !== "sqlite") await db.execute(`CREATE SCHEMA ${schema}`);
      await sqlStore(db, { table }).migrate();
      await sqlStore(db, { table }).remember("old");
      await db.execute(`CREATE TABLE ${schema}.Marks AS SELECT * FROM ${table}`);
      const unquotedStore = sqlStore(db, { table: "Marks", schema });
      const reservedWordStore = sqlStore(db, { table: "order", schema });
      for (const store of [unquotedStore, reservedWordStore, reservedWordStore]) {
        await store.migrate();
      }
      assert.equal(await unquotedStore.seen("old"), true);
      assert.equal(await reservedWordStore.seen("old"), false);
      assert.deepEqual(await reservedWordStore.claim("m", "t", 60_000), { kind: "claimed" });
      await reservedWordStore.remember("m", 1);
      await eventually(async () => await reservedWordStore.purge() === 1);
      if (db.dialect === "sqlite") return;
      await db.execute(`DROP SCHEMA ${schema}${db.dialect === "postgres" ? " CASCADE" : ""}`);
    },
  );

  if (name.startsWith("mysql2")) {
    testOnDatabase("works with rowsAsArray and sql_safe_updates", async (_, table) => {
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

  testOnDatabase("rejects a claim if the table does not exist", async (db, table) => {
    const store = sqlStore(db, { table });
    await assert.rejects(async () => await store.claim("m", "t", 1_000));
    // The cleanup expects a table to drop.
    await store.migrate();
  });

  if (name !== "postgres" && name !== "pg") continue;
  // Contract: C218.
  testOnDatabase(
    "migrates a table of the Go SDK, after which each SDK can read the other's marks",
    async (db, table) => {
      await db.execute(
        `CREATE TABLE ${table} (message_id TEXT PRIMARY KEY, ` +
          "created_at TIMESTAMPTZ NOT NULL DEFAULT now(), expires_at TIMESTAMPTZ NULL)",
      );
      await db.execute(`INSERT INTO ${table} (message_id) VALUES ('go')`);
      const store = sqlStore(db, { table });
      await store.migrate();
      assert.equal(await store.seen("go"), true);
      assert.deepEqual(await store.claim("go", "t", 1_000), { kind: "done" });

      // The Go SDK treats every unexpired row as a mark.
      await store.remember("ts", 60_000);
      const rows = await db.query(
        `SELECT message_id FROM ${table} WHERE expires_at IS NULL OR expires_at > now() ORDER BY 1`,
      );
      assert.deepEqual(rows.map((row) => row["message_id"]), ["go", "ts"]);
    },
  );
}

test("sqlStore() rejects an invalid executor, an invalid table name and an unknown option", () => {
  for (const notAnExecutor of [null, undefined, {}, { dialect: "oracle", transaction() {} }]) {
    assert.throws(
      () => sqlStore(notAnExecutor as never),
      { code: "invalid_option" },
      `expected invalid_option for the executor ${inspect(notAnExecutor)}`,
    );
  }

  const executor = { dialect: "sqlite", transaction() {}, query() {}, execute() {} } as never;
  for (const table of ["", "a b", "t;--", "x".repeat(64), 7 as never]) {
    assert.throws(() => sqlStore(executor, { table }), {
      code: "invalid_option",
      message: /^Cannot use table/,
    }, `expected invalid_option for the table ${inspect(table)}`);
  }

  // If a URL is passed by mistake, the error must not reveal its password.
  assert.throws(() => sqlStore(executor, { table: "postgres://app:hunter2@db" }), {
    message: /^Cannot use table 'postgres:\/\/\*\*\*@db'/,
  });
  assert.throws(() => sqlStore(executor, { tabel: "t" } as never), /valid options are table/);
});

// Contract: C218.
test("sqlStore() uses the Go SDK's table name by default", async () => {
  const statements: string[] = [];
  const execute = (statement: string) => Promise.resolve(statements.push(statement));
  const query = () => Promise.resolve([]);
  await sqlStore({ dialect: "postgres", transaction() {}, query, execute } as never).forget("m");
  assert.match(statements.join(), /^DELETE FROM "?babelqueue_idempotency"? /);
});
