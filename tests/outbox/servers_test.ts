/**
 * Tests `SqlOutboxStore` (`outbox/sql_store.ts`) with the locks, schemas, limits and client
 * settings of real PostgreSQL, MySQL and MariaDB servers.
 *
 * `claim(limit, leaseMs)` leases pending rows. A failure with `retryInMs: null` _parks_ a row,
 * which is then no longer tried.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { createPool } from "mysql2/promise";
import pg from "pg";
import postgresClient from "postgres";
import type { SqlRunner } from "../../internal/sql/mod.ts";
import { BabelQueue, memory } from "../../mod.ts";
import { mysqlStore, OutboxRelay, postgresStore, type SqlOutboxStore } from "../../outbox/mod.ts";
import { absentSql, brokerOfFile, startSql } from "../fixtures/brokers/mod.ts";
import { autocommit } from "../fixtures/databases.ts";
import { test } from "../fixtures/harness.ts";
import { openOutbox } from "./databases.ts";

const noMysql = await absentSql("mysql", { own: true });
const mysql = brokerOfFile(noMysql, () => startSql("mysql", { own: true }));
const noMariadb = await absentSql("mariadb", { own: true });
const mariadb = brokerOfFile(noMariadb, () => startSql("mariadb", { own: true }));
const noPostgres = await absentSql("postgres", { own: true });
const postgres = brokerOfFile(noPostgres, () => startSql("postgres", { own: true }));

const MYSQL_SERVERS = [
  { name: "MariaDB", createStore: mysqlStore, kind: "mysql2", server: mariadb, ignore: noMariadb },
  { name: "MySQL", createStore: mysqlStore, kind: "mysql2", server: mysql, ignore: noMysql },
] as const;

const SERVERS = [
  {
    name: "PostgreSQL",
    createStore: postgresStore,
    kind: "pg",
    server: postgres,
    ignore: noPostgres,
  },
  ...MYSQL_SERVERS,
] as const;

for (const { name, createStore, kind, server, ignore } of SERVERS) {
  test(
    `outbox on ${name} works in another schema, and does not wait for an open transaction`,
    async () => {
      const { db, client, close } = await openOutbox(kind, server().url, "box");
      try {
        await db.execute("CREATE SCHEMA app");
        const store = createStore(client, { schema: "app", table: "box" });
        await store.migrate();
        await store.migrate();
        await db.transaction(async (tx) => {
          // This row stays uncommitted. The calls below use other connections, and would hang if
          // they waited for its lock.
          await store.save("{}", "orders", {}, tx);
          const ids: string[] = [];
          while (ids.length < 30) ids.push(await store.save("{}", "orders", {}, autocommit(db)));
          await store.release((await store.claim(100, 60_000)).token, ids);
          assert.deepEqual((await store.claim(100, 60_000)).records.map(({ id }) => id), ids);
          const retainingStore = createStore(client, {
            schema: "app",
            table: "box",
            keepPublishedMs: 1,
          });
          await retainingStore.published(ids);
          await retainingStore.purge();
          // The rows have lost their claim, so only a store that never claimed them deletes them.
          await store.published(ids);
          await createStore(client, { schema: "app", table: "box" }).published(ids);
        });
        // Only the transaction's own row remains.
        assert.equal((await db.query("SELECT id FROM app.box")).length, 1);
      } finally {
        await close();
      }
    },
    { ignore },
  );
}

for (const { name, server, ignore } of MYSQL_SERVERS) {
  test(`outbox on ${name} handles 1,000 rows at once despite an open transaction`, async () => {
    // From 1,000 values on, MariaDB turns an IN list into a subquery, which scans the table.
    const { db, store, close } = await openOutbox("mysql2", server().url, "large_batch");
    try {
      await store.migrate();
      await db.transaction(async (tx) => {
        for (let n = 0; n < 1_000; n++) await store.save("{}", "orders", { key: `k${n}` }, tx);
      });
      await db.transaction(async (tx) => {
        // This row stays uncommitted, and is next in its key. A scan would wait for its lock.
        await store.save("{}", "orders", { key: "k0" }, tx);
        const first = await store.claim(1_000, 60_000);
        const ids = first.records.map(({ id }) => id);
        assert.equal(ids.length, 1_000);
        await store.release(first.token, ids);
        assert.equal((await store.claim(1_000, 60_000)).records.length, 1_000);
        await store.published(ids);
      });
      assert.equal((await store.backlog()).pending, 1);
    } finally {
      await close();
    }
  }, { ignore });

  test(`outbox on ${name} claims rows if a lagging replica serves plain reads`, async () => {
    // A proxy that splits reads sends each SELECT without FOR UPDATE to a replica. Here the replica
    // is a snapshot from before the claim.
    const { db, store, close } = await openOutbox("mysql2", server().url, "split_reads");
    try {
      await store.migrate();
      const id = await store.save("{}", "orders", {}, autocommit(db));
      await db.transaction(async (replica) => {
        await replica.query("SELECT id FROM split_reads");
        const proxy: SqlRunner = {
          dialect: "mysql",
          query: (sql, values) => (sql.endsWith("FOR UPDATE") ? db : replica).query(sql, values),
          execute: db.execute,
        };
        const { records } = await mysqlStore(proxy, { table: "split_reads" }).claim(10, 60_000);
        assert.deepEqual(records.map((record) => record.id), [id]);
      });
    } finally {
      await close();
    }
  }, { ignore });
}

test("postgresStore() does not claim a row that another transaction has locked", async () => {
  const { db, store, close } = await openOutbox("pg", postgres().url, "box");
  try {
    await store.migrate();
    for (const queue of ["locked", "free"]) await store.save("{}", queue, {}, autocommit(db));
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
    // The store inlines this text in its SQL, so it has characters that need care.
    const error = "it's \\ ? \u{1f600}";
    // One new prepared statement per round would exceed the limit of 20.
    for (let n = 0; n < 30; n++) {
      const id = await store.save("{}", "orders", {}, autocommit(db));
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

/** Asserts that a store can save, claim, park, unpark, mark and discard delayed rows with a key. */
async function assertRowLifeCycle(store: SqlOutboxStore, tx: unknown): Promise<void> {
  await store.migrate();
  await store.migrate();
  const details = { key: "k", delayMs: 3_600_000 };
  const ids = [
    await store.save("{}", "q", details, tx),
    await store.save("{}", "q", details, tx),
  ];
  const assertClaimableThenPark = async (id: string): Promise<void> => {
    const { token, records } = await store.claim(9, 60_000);
    assert.deepEqual(records.map(({ id, key }) => ({ id, key })), [{ id, key: "k" }]);
    // The one-hour delay counts down from the save, so the bound leaves a margin.
    const { delayMs } = records[0]!;
    assert.ok(delayMs! > 3_000_000, `the remaining delay is ${delayMs} ms`);
    await store.failed(token, [{ id, error: "E: no", counted: true, retryInMs: null }]);
  };
  await assertClaimableThenPark(ids[0]!);
  assert.equal((await store.parked())[0]?.lastError, "E: no");
  assert.equal((await store.backlog()).parked, 1);
  assert.equal(await store.unpark(), 1);

  // Marking the first row as published unblocks the second.
  await store.published([ids[0]!]);
  await assertClaimableThenPark(ids[1]!);
  assert.equal(await store.discard(ids), 1);
  await store.purge();
}

for (const transform of ["camel", "pascal"] as const) {
  test(
    `postgresStore() works with a client that converts column names to ${transform} case`,
    async () => {
      const sql = postgresClient(postgres().url, { transform: postgresClient[transform], max: 1 });
      await assertRowLifeCycle(postgresStore(sql, { table: transform }), sql).finally(() =>
        sql.end()
      );
    },
    { ignore: noPostgres },
  );
}

test("postgresStore() reads only types that Prisma can read", async () => {
  const pool = new pg.Pool({ connectionString: postgres().url });
  const { INT4, INT8, TEXT, VARCHAR } = pg.types.builtins;
  const client = {
    async query(sql: string, values: unknown[]) {
      const result = await pool.query(sql, values);
      for (const { dataTypeID } of result.fields) {
        assert.ok(
          [INT4, INT8, TEXT, VARCHAR].includes(dataTypeID),
          `a column has type ${dataTypeID} in: ${sql}`,
        );
      }
      return result;
    },
  };
  await assertRowLifeCycle(postgresStore(client, { table: "typed" }), client).finally(() =>
    pool.end()
  );
}, { ignore: noPostgres });

test(
  "migrate() succeeds on an up-to-date PostgreSQL table that another role owns and has locked",
  async () => {
    const { db, store, close } = await openOutbox("pg", postgres().url, "locked");
    await store.migrate();
    await db.execute("CREATE ROLE guest LOGIN");
    await db.execute("ALTER ROLE guest SET lock_timeout = 1");
    const guest = await openOutbox("pg", postgres().url.replace("test@", "guest@"), "locked");
    await db.transaction(async (tx) => {
      await tx.execute("LOCK TABLE locked IN ACCESS EXCLUSIVE MODE");
      await assert.doesNotReject(guest.store.migrate());
    }).finally(() => Promise.all([close(), guest.close()]));
  },
  { ignore: noPostgres },
);

for (const { name, server, ignore } of MYSQL_SERVERS) {
  test(`mysqlStore() on ${name} works with rowsAsArray and sql_safe_updates`, async () => {
    const pool = createPool({ uri: server().url, rowsAsArray: true, connectionLimit: 1 });
    try {
      await pool.query("SET SESSION sql_safe_updates = 1");
      await assertRowLifeCycle(mysqlStore(pool, { table: "safe" }), pool);
      await assertRowLifeCycle(mysqlStore(pool, { table: "safe", keepPublishedMs: 1 }), pool);
    } finally {
      await pool.end();
    }
  }, { ignore });

  test(
    `mysqlStore() on ${name} works with the key index of release 0.2.0, and without secondary indexes`,
    async () => {
      const { db, client, store, close } = await openOutbox("mysql2", server().url, "old");
      try {
        await store.migrate();
        await db.execute(
          "ALTER TABLE old DROP INDEX old_order, ADD INDEX old_order (queue, message_key, id)",
        );
        // A migration must leave the older index as it is.
        await store.migrate({ ...db, execute: (sql: string) => assert.fail(sql) });
        await assertRowLifeCycle(store, autocommit(db));

        await db.execute("ALTER TABLE old DROP INDEX old_order, DROP INDEX old_due");
        await store.save("{}", "q", { key: "k" }, autocommit(db));
        assert.equal((await mysqlStore(client, { table: "old" }).claim(1, 1)).records.length, 1);
      } finally {
        await close();
      }
    },
    { ignore },
  );
}

test("migrate() and OutboxRelay.run() reject a mysql2 pool that has nestTables set", async () => {
  const pool = createPool({ uri: mariadb().url, nestTables: true });
  const bq = new BabelQueue(memory(), { onEvent: () => {} });
  const expectedError = { code: "invalid_option", message: /nestTables/ };
  try {
    await assert.rejects(mysqlStore(pool).migrate(), expectedError);
    await assert.rejects(new OutboxRelay(bq, mysqlStore(pool)).run(), expectedError);
  } finally {
    await Promise.all([bq.close(), pool.end()]);
  }
}, { ignore: noMariadb });
