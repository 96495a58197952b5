/**
 * The outbox with the locks, schemas and limits of PostgreSQL, MySQL and MariaDB.
 *
 * @module
 */

import assert from "node:assert/strict";
import { mysqlStore, postgresStore } from "../../outbox/mod.ts";
import { absentSql, brokerOfFile, startSql } from "../fixtures/brokers/mod.ts";
import { test } from "../fixtures/harness.ts";
import { openOutbox } from "./databases.ts";

const noMysql = await absentSql("mysql", { own: true });
const mysql = brokerOfFile(noMysql, () => startSql("mysql", { own: true }));
const noMariadb = await absentSql("mariadb", { own: true });
const mariadb = brokerOfFile(noMariadb, () => startSql("mariadb", { own: true }));
const noPostgres = await absentSql("postgres", { own: true });
const postgres = brokerOfFile(noPostgres, () => startSql("postgres", { own: true }));

const STORES = [
  ["PostgreSQL", postgresStore, "pg", postgres, noPostgres],
  ["MariaDB", mysqlStore, "mysql2", mariadb, noMariadb],
  ["MySQL", mysqlStore, "mysql2", mysql, noMysql],
] as const;

for (const [name, make, kind, server, ignore] of STORES) {
  test(
    `outbox on ${name} works in another schema, and does not wait for an open transaction`,
    async () => {
      const { db, client, close } = await openOutbox(kind, server().url, "box");
      try {
        await db.execute("CREATE SCHEMA app");
        const store = make(client, { schema: "app", table: "box" });
        await store.migrate();
        await store.migrate();
        await db.transaction(async (tx) => {
          await store.save("{}", "orders", {}, tx);
          const ids: string[] = [];
          while (ids.length < 30) ids.push(await store.save("{}", "orders", {}, db));
          await store.release((await store.claim(100, 60_000)).token, ids);
          assert.deepEqual((await store.claim(100, 60_000)).records.map(({ id }) => id), ids);
          const keeping = make(client, { schema: "app", table: "box", keepPublishedMs: 1 });
          await keeping.published(ids);
          await keeping.purge();
          await store.published(ids);
        });
        assert.equal((await db.query("SELECT id FROM app.box")).length, 1);
      } finally {
        await close();
      }
    },
    { ignore },
  );
}

test("postgresStore() skips a locked row", async () => {
  const { db, store, close } = await openOutbox("pg", postgres().url, "box");
  try {
    await store.migrate();
    for (const queue of ["locked", "free"]) await store.save("{}", queue, {}, db);
    await db.transaction(async (tx) => {
      await tx.query("SELECT id FROM box WHERE queue = 'locked' FOR UPDATE");
      assert.deepEqual((await store.claim(9, 60_000)).records.map(({ queue }) => queue), ["free"]);
    });
  } finally {
    await close();
  }
}, { ignore: noPostgres });

test("mysqlStore() does not use up the server's prepared statements", async () => {
  const { db, store, close } = await openOutbox("mysql2", mysql().url, "box");
  try {
    await store.migrate();
    await db.execute("SET GLOBAL max_prepared_stmt_count = 20");
    const error = "it's \\ ? \u{1f600}";
    for (let n = 0; n < 30; n++) {
      const id = await store.save("{}", "orders", {}, db);
      await store.release((await store.claim(1, 60_000)).token, [id]);
      const { token } = await store.claim(1, 60_000);
      await store.failed(token, [{ id, error, counted: true, retryInMs: null }]);
      assert.deepEqual((await store.parked()).map(({ lastError }) => lastError), [error]);
      await store.published([id]);
    }
  } finally {
    await close();
  }
}, { ignore: noMysql });
