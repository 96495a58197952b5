/**
 * The executor does the same over every client: rows, counts, bytes, commit and rollback.
 *
 * @module
 * @level short
 * @portable short
 */

import assert from "node:assert/strict";
import type { DatabaseSync } from "node:sqlite";
import type { Pool as MysqlPool } from "mysql2/promise";
import type { Sql } from "postgres";
import {
  mysqlExecutor,
  pgExecutor,
  postgresExecutor,
  type SqlDialect,
  type SqlExecutor,
  sqliteExecutor,
  type SqlTransaction,
} from "../../../internal/sql/mod.ts";
import { checkTableName } from "../../../internal/sql/executor.ts";
import { numberPlaceholders } from "../../../internal/sql/placeholders.ts";
import { test } from "../../fixtures/harness.ts";
import { clientsOfFile, tableName } from "../../fixtures/databases.ts";

const BYTES: Readonly<Record<SqlDialect, string>> = {
  postgres: "BYTEA",
  mysql: "LONGBLOB",
  sqlite: "BLOB",
};

for (const client of await clientsOfFile()) {
  const on = (behaviour: string, body: (db: SqlExecutor, table: string) => Promise<void>): void =>
    test(`executor of ${client.name} ${behaviour}`, async () => {
      const { executor, close } = await client.open();
      const table = tableName();
      try {
        await executor.execute(
          `CREATE TABLE ${table} (id INTEGER PRIMARY KEY, note TEXT, bytes ${
            BYTES[executor.dialect]
          })`,
        );
        await body(executor, table);
        await executor.execute(`DROP TABLE ${table}`);
      } finally {
        await close();
      }
    }, { ignore: client.ignore });
  const notes = async (db: Pick<SqlExecutor, "query">, table: string): Promise<unknown[]> =>
    (await db.query(`SELECT note FROM ${table} ORDER BY id`)).map((row) => row["note"]);

  on("gives rows and counts, and takes a '?' in quotes as a character", async (db, table) => {
    assert.equal(await db.execute(`INSERT INTO ${table} VALUES (?, 'a?', NULL)`, [1]), 1);
    assert.equal(
      await db.execute(`INSERT INTO ${table} VALUES (?, ?, ?), (3, 'c', NULL)`, [2, "é😀", null]),
      2,
    );
    assert.deepEqual(await notes(db, table), ["a?", "é😀", "c"]);
    assert.equal(await db.execute(`DELETE FROM ${table} WHERE id > ?`, [1]), 2);
    assert.equal(await db.execute(`DELETE FROM ${table} WHERE id > ?`, [1]), 0);
    assert.deepEqual(await db.query(`SELECT note FROM ${table} WHERE id = ?`, [7]), []);
  });

  on("takes every kind of value, and numbers for LIMIT", async (db, table) => {
    for (const id of [1, 2n]) {
      await db.execute(`INSERT INTO ${table} VALUES (?, ?, NULL)`, [id, "n"]);
    }
    const rows = await db.query(`SELECT id FROM ${table} WHERE id >= ? ORDER BY id LIMIT ?`, [
      1,
      1,
    ]);
    assert.deepEqual(rows.map(({ id }) => Number(id)), [1]);
    const [sum] = await db.query(`SELECT COUNT(*) AS n FROM ${table} WHERE id * 1000 < ?`, [
      1_001,
    ]);
    assert.equal(Number(sum?.["n"]), 1);
    await db.execute(`UPDATE ${table} SET note = ? WHERE id = ?`, ["\\' OR 1=1 -- ", 1]);
    assert.deepEqual(await notes(db, table), ["\\' OR 1=1 -- ", "n"]);
  });

  on("keeps bytes, those of a view included", async (db, table) => {
    const bytes = Uint8Array.of(9, 0, 255, 39, 92, 10, 9).subarray(1, 6);
    await db.execute(`INSERT INTO ${table} VALUES (1, NULL, ?)`, [bytes]);
    const [row] = await db.query(`SELECT bytes FROM ${table}`);
    assert.ok(row?.["bytes"] instanceof Uint8Array);
    assert.deepEqual([...row["bytes"]], [0, 255, 39, 92, 10]);
  });

  on("commits what a transaction did, and gives what its work gave", async (db, table) => {
    const given = await db.transaction(async (tx) => {
      assert.equal(tx.dialect, db.dialect);
      assert.ok(tx.client);
      await tx.execute(`INSERT INTO ${table} VALUES (1, 'in', NULL)`);
      return await notes(tx, table);
    });
    assert.deepEqual(given, ["in"]);
    assert.deepEqual(await notes(db, table), ["in"]);
  });

  on("rolls back when the work rejects, and goes on", async (db, table) => {
    const failure = new Error("no stock");
    const failed = db.transaction(async (tx) => {
      await tx.execute(`INSERT INTO ${table} VALUES (1, 'in', NULL)`);
      throw failure;
    });
    await assert.rejects(failed, (error) => error === failure);
    await assert.rejects(db.transaction((tx) => tx.execute(`INSERT INTO no_${table} VALUES (1)`)));
    assert.deepEqual(await notes(db, table), []);
    assert.equal(await db.transaction(() => Promise.resolve("next")), "next");
  });

  on("keeps other statements out of an open transaction", async (db, table) => {
    const opened = Promise.withResolvers<void>();
    const go = Promise.withResolvers<void>();
    const failed = db.transaction(async (tx) => {
      await tx.execute(`INSERT INTO ${table} VALUES (1, 'in', NULL)`);
      opened.resolve();
      await go.promise;
      throw new Error("rolled back");
    });
    await opened.promise;
    const outside = db.execute(`INSERT INTO ${table} VALUES (2, 'out', NULL)`);
    if (db.dialect !== "sqlite") await outside; // one connection: it waits there
    go.resolve();
    await assert.rejects(failed, /rolled back/);
    await outside;
    assert.deepEqual(await notes(db, table), ["out"]);
  });

  on("refuses the statements of a transaction that has ended", async (db, table) => {
    const tx = await db.transaction((tx) => Promise.resolve(tx));
    await assert.rejects(tx.execute(`INSERT INTO ${table} VALUES (1, 'late', NULL)`), {
      code: "closed",
    });
    assert.deepEqual(await notes(db, table), []);
  });

  on("rolls back at a signal, and refuses what the work does later", async (db, table) => {
    const stop = new AbortController();
    const given = Promise.withResolvers<SqlTransaction>();
    const running = db.transaction(async (tx) => {
      await tx.execute(`INSERT INTO ${table} VALUES (1, 'in', NULL)`);
      given.resolve(tx);
      await new Promise(() => {});
    }, { signal: stop.signal });
    const tx = await given.promise;
    stop.abort(new Error("too late"));
    await assert.rejects(running, /too late/);
    const late = `INSERT INTO ${table} VALUES (2, 'late', NULL)`;
    await assert.rejects(tx.execute(late), /too late/);
    const own = tx.client as Record<string, (sql: string) => unknown>;
    const method = ["unsafe", "exec", "query"].find((name) => name in own)!;
    await assert.rejects(async () => await own[method]!(late), /too late/);
    await db.execute(`INSERT INTO ${table} VALUES (1, 'free', NULL)`);
    assert.deepEqual(await notes(db, table), ["free"]);
  });

  if (client.name.startsWith("mysql2")) {
    on("refuses statements after a deadlock that the work has caught", async (db, table) => {
      await db.execute(`INSERT INTO ${table} VALUES (0, NULL, NULL), (1, NULL, NULL)`);
      const locked = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
      const results = await Promise.allSettled([0, 1].map((n) =>
        db.transaction(async (tx) => {
          const lock = (id: number) =>
            tx.execute(`UPDATE ${table} SET note = 'n' WHERE id = ${id}`);
          await lock(n);
          locked[n]!.resolve();
          await locked[1 - n]!.promise;
          await lock(1 - n).catch(() => {});
          await tx.execute(`INSERT INTO ${table} VALUES (${n + 2}, 'after', NULL)`);
        })
      ));
      assert.deepEqual(results.map(({ status }) => status).sort(), ["fulfilled", "rejected"]);
      assert.deepEqual(await notes(db, table), ["n", "n", "after"]);
    });

    on("rolls back a write that was queued behind a deadlock", async (db, table) => {
      await db.execute(`INSERT INTO ${table} VALUES (0, NULL, NULL), (1, NULL, NULL)`);
      const update = `UPDATE ${table} SET note = 'n' WHERE id = ?`;
      const locked = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];

      await Promise.allSettled([0, 1].map((id) =>
        db.transaction(async (tx) => {
          await tx.execute(update, [id]);
          locked[id]!.resolve();
          await locked[1 - id]!.promise;
          await Promise.all([
            tx.execute(update, [1 - id]),
            tx.execute(`INSERT INTO ${table} VALUES (?, 'queued', NULL)`, [id + 2]),
          ]);
        }, { idleTimeoutMs: 60_000 })
      ));

      assert.deepEqual(await notes(db, table), ["n", "n", "queued"]);
      const [session] = await db.query("SELECT @@autocommit AS autocommit");
      assert.equal(Number(session!["autocommit"]), 1);
    });

    on("fails after a snapshot conflict that the work has caught", async (db, table) => {
      const settings = await db.query("SHOW VARIABLES LIKE 'innodb_snapshot_isolation'");
      // Only MariaDB has this kind of conflict.
      if (settings.length === 0) return;
      await db.execute(`INSERT INTO ${table} VALUES (0, NULL, NULL)`);
      // The pool has one connection so far, which the transaction takes.
      await db.execute("SET innodb_snapshot_isolation = ON");

      const transaction = db.transaction(async (tx) => {
        await notes(tx, table);
        await db.execute(`UPDATE ${table} SET note = 'other'`);
        await tx.execute(`UPDATE ${table} SET note = 'own'`).catch(() => {});
        await tx.execute(`INSERT INTO ${table} VALUES (1, 'after', NULL)`);
      });

      await assert.rejects(transaction, { code: "ER_CHECKREAD" });
      assert.deepEqual(await notes(db, table), ["other"]);
    });
  }

  on("runs ten transactions at a time", async (db, table) => {
    await Promise.all(Array.from({ length: 10 }, (_, id) =>
      db.transaction(async (tx) => {
        await tx.execute(`INSERT INTO ${table} VALUES (?, 'n', NULL)`, [id]);
      })));
    assert.equal((await notes(db, table)).length, 10);
  });
}

test("numbered() numbers placeholders outside of quotes and comments", () => {
  assert.equal(
    numberPlaceholders(`SELECT '?', 'it''s ?', "a?" /* ? */, ? -- ?\n WHERE b = ?`),
    `SELECT '?', 'it''s ?', "a?" /* ? */, $1 -- ?\n WHERE b = $2`,
  );
});

test("executors refuse clients of another kind", () => {
  for (const wrong of [null, undefined, {}, "postgres://", () => {}, { query() {} }]) {
    const given = wrong as never;
    const makers: readonly (() => unknown)[] = [
      () => postgresExecutor(given),
      () => pgExecutor(given),
      () => mysqlExecutor(given),
      () => sqliteExecutor(given),
    ];
    for (const make of makers) {
      assert.throws(make, {
        code: "invalid_option",
        message: /^Cannot create an executor/,
      });
    }
  }
  const single = { query() {}, connect() {} } as never;
  assert.throws(() => pgExecutor(single), /new pg\.Pool/);
  const callbacks = { query() {}, getConnection() {}, promise() {} } as never;
  assert.throws(() => mysqlExecutor(callbacks), /mysql2\/promise/);
});

test("checkTableName() takes what goes into a statement as it is, and nothing else", () => {
  for (const name of ["babelqueue_idempotency", "_t", "T1", "x".repeat(63)]) checkTableName(name);
  for (const name of ["", "1t", "a-b", "a b", "s.t", 'a"', "a;--", "x".repeat(64), null, 7]) {
    assert.throws(() => checkTableName(name), { code: "invalid_option" });
  }
});

test("a transaction hands on the client's own, with its type", () => {
  // Compiled, and never called: what matters is that each client's own methods are there.
  const typed = async (sql: Sql, pool: MysqlPool, database: DatabaseSync): Promise<void> => {
    await postgresExecutor(sql).transaction(async ({ client }) => {
      await client`INSERT INTO log ${client({ id: "a" })}`;
      await client.savepoint((inner) => inner`SELECT 1`);
    });
    await mysqlExecutor(pool).transaction(async ({ client }) => {
      await client.changeUser({ user: "other" });
    });
    await sqliteExecutor(database).transaction(({ client }) =>
      Promise.resolve(client.exec("SELECT 1"))
    );
  };
  assert.equal(typeof typed, "function");
});
