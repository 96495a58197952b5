/**
 * Tests that the executors (`internal/sql/`) behave the same on every SQL client.
 *
 * An _executor_ gives a client the common methods `query`, `execute` and `transaction`. Each
 * database test gets an empty table with the columns `id`, `note` and `bytes`.
 *
 * @module
 * @level short
 * @portable short
 */

import assert from "node:assert/strict";
import type { DatabaseSync } from "node:sqlite";
import { inspect } from "node:util";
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

const BINARY_TYPES: Readonly<Record<SqlDialect, string>> = {
  postgres: "BYTEA",
  mysql: "LONGBLOB",
  sqlite: "BLOB",
};

for (const client of await clientsOfFile()) {
  const testExecutor = (
    behaviour: string,
    body: (db: SqlExecutor, table: string) => Promise<void>,
  ): void =>
    test(`executor of ${client.name} ${behaviour}`, async () => {
      const { executor, close } = await client.open();
      const table = tableName();
      try {
        await executor.execute(
          `CREATE TABLE ${table} (id INTEGER PRIMARY KEY, note TEXT, bytes ${
            BINARY_TYPES[executor.dialect]
          })`,
        );
        await body(executor, table);
        await executor.execute(`DROP TABLE ${table}`);
      } finally {
        await close();
      }
    }, { ignore: client.ignore });
  const readNotes = async (db: Pick<SqlExecutor, "query">, table: string): Promise<unknown[]> =>
    (await db.query(`SELECT note FROM ${table} ORDER BY id`)).map((row) => row["note"]);

  testExecutor(
    "returns rows and counts, and does not treat a quoted '?' as a placeholder",
    async (db, table) => {
      assert.equal(await db.execute(`INSERT INTO ${table} VALUES (?, 'a?', NULL)`, [1]), 1);
      assert.equal(
        await db.execute(`INSERT INTO ${table} VALUES (?, ?, ?), (3, 'c', NULL)`, [2, "é😀", null]),
        2,
      );
      assert.deepEqual(await readNotes(db, table), ["a?", "é😀", "c"]);
      assert.equal(await db.execute(`DELETE FROM ${table} WHERE id > ?`, [1]), 2);
      assert.equal(await db.execute(`DELETE FROM ${table} WHERE id > ?`, [1]), 0);
      assert.deepEqual(await db.query(`SELECT note FROM ${table} WHERE id = ?`, [7]), []);
    },
  );

  testExecutor("binds numbers, bigints, strings, booleans and a LIMIT", async (db, table) => {
    for (const id of [1, 2n]) {
      await db.execute(`INSERT INTO ${table} VALUES (?, ?, NULL)`, [id, "n"]);
    }
    const rows = await db.query(`SELECT id FROM ${table} WHERE id >= ? ORDER BY id LIMIT ?`, [
      1,
      1,
    ]);
    assert.deepEqual(rows.map(({ id }) => Number(id)), [1]);

    const [count] = await db.query(`SELECT COUNT(*) AS n FROM ${table} WHERE id * 1000 < ?`, [
      1_001,
    ]);
    assert.equal(Number(count?.["n"]), 1);

    // A string that looks like SQL is stored unchanged.
    await db.execute(`UPDATE ${table} SET note = ? WHERE id = ?`, ["\\' OR 1=1 -- ", 1]);
    assert.deepEqual(await readNotes(db, table), ["\\' OR 1=1 -- ", "n"]);

    for (const isFirstRow of [true, false]) {
      const matches = await db.query(`SELECT id FROM ${table} WHERE (id = 1) = ?`, [isFirstRow]);
      assert.deepEqual(matches.map(({ id }) => Number(id)), [isFirstRow ? 1 : 2]);
    }
  });

  testExecutor(
    "stores exactly the bytes of a subarray, and returns a Uint8Array",
    async (db, table) => {
      const bytes = Uint8Array.of(9, 0, 255, 39, 92, 10, 9).subarray(1, 6);
      await db.execute(`INSERT INTO ${table} VALUES (1, NULL, ?)`, [bytes]);
      const [row] = await db.query(`SELECT bytes FROM ${table}`);
      assert.ok(row?.["bytes"] instanceof Uint8Array, `the row is ${JSON.stringify(row)}`);
      assert.deepEqual([...row["bytes"]], [0, 255, 39, 92, 10]);
    },
  );

  testExecutor("commits a transaction, and returns its callback's result", async (db, table) => {
    const result = await db.transaction(async (tx) => {
      assert.equal(tx.dialect, db.dialect);
      assert.ok(tx.client, `tx.client is ${typeof tx.client}`);
      await tx.execute(`INSERT INTO ${table} VALUES (1, 'in', NULL)`);
      return await readNotes(tx, table);
    });
    assert.deepEqual(result, ["in"]);
    assert.deepEqual(await readNotes(db, table), ["in"]);
  });

  testExecutor(
    "rolls back if the callback rejects, and can run the next transaction",
    async (db, table) => {
      const failure = new Error("no stock");
      const failed = db.transaction(async (tx) => {
        await tx.execute(`INSERT INTO ${table} VALUES (1, 'in', NULL)`);
        throw failure;
      });
      await assert.rejects(failed, (error) => error === failure);
      await assert.rejects(
        db.transaction((tx) => tx.execute(`INSERT INTO no_${table} VALUES (1)`)),
      );
      assert.deepEqual(await readNotes(db, table), []);
      assert.equal(await db.transaction(() => Promise.resolve("next")), "next");
    },
  );

  testExecutor("keeps other statements out of an open transaction", async (db, table) => {
    const opened = Promise.withResolvers<void>();
    const mayRollBack = Promise.withResolvers<void>();
    const failed = db.transaction(async (tx) => {
      await tx.execute(`INSERT INTO ${table} VALUES (1, 'in', NULL)`);
      opened.resolve();
      await mayRollBack.promise;
      throw new Error("rolled back");
    });
    await opened.promise;
    const outside = db.execute(`INSERT INTO ${table} VALUES (2, 'out', NULL)`);
    // SQLite has one connection, so there the statement waits until the transaction is over.
    if (db.dialect !== "sqlite") await outside;
    mayRollBack.resolve();
    await assert.rejects(failed, /rolled back/);
    await outside;
    assert.deepEqual(await readNotes(db, table), ["out"]);
  });

  testExecutor("rejects a statement on a transaction that has committed", async (db, table) => {
    const tx = await db.transaction((tx) => Promise.resolve(tx));
    await assert.rejects(tx.execute(`INSERT INTO ${table} VALUES (1, 'late', NULL)`), {
      code: "closed",
    });
    assert.deepEqual(await readNotes(db, table), []);
  });

  testExecutor(
    "rolls back when the signal aborts, and rejects the transaction's later statements",
    async (db, table) => {
      const stop = new AbortController();
      const inserted = Promise.withResolvers<SqlTransaction>();
      const running = db.transaction(async (tx) => {
        await tx.execute(`INSERT INTO ${table} VALUES (1, 'in', NULL)`);
        inserted.resolve(tx);
        await new Promise(() => {});
      }, { signal: stop.signal });
      const tx = await inserted.promise;
      stop.abort(new Error("too late"));
      await assert.rejects(running, /too late/);

      // Both the transaction and the driver's object in `tx.client` reject further statements.
      const late = `INSERT INTO ${table} VALUES (2, 'late', NULL)`;
      await assert.rejects(tx.execute(late), /too late/);
      const driverTx = tx.client as Record<string, (sql: string) => unknown>;
      const method = ["unsafe", "exec", "query"].find((name) => name in driverTx)!;
      await assert.rejects(async () => await driverTx[method]!(late), /too late/);

      // The rollback has freed the primary key 1.
      await db.execute(`INSERT INTO ${table} VALUES (1, 'free', NULL)`);
      assert.deepEqual(await readNotes(db, table), ["free"]);
    },
  );

  if (client.name.startsWith("mysql2")) {
    testExecutor(
      "refuses statements after a deadlock that the callback has caught",
      async (db, table) => {
        await db.execute(`INSERT INTO ${table} VALUES (0, NULL, NULL), (1, NULL, NULL)`);
        const locked = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
        // Each transaction locks its own row and then the other's. Only the winner may insert.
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
        assert.deepEqual(await readNotes(db, table), ["n", "n", "after"]);
      },
    );

    testExecutor("rolls back a write that was queued behind a deadlock", async (db, table) => {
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

      assert.deepEqual(await readNotes(db, table), ["n", "n", "queued"]);
      const [session] = await db.query("SELECT @@autocommit AS autocommit");
      assert.equal(Number(session!["autocommit"]), 1);
    });

    testExecutor(
      "fails after a snapshot conflict that the callback has caught",
      async (db, table) => {
        const settings = await db.query("SHOW VARIABLES LIKE 'innodb_snapshot_isolation'");
        // Only MariaDB has this kind of conflict.
        if (settings.length === 0) return;
        await db.execute(`INSERT INTO ${table} VALUES (0, NULL, NULL)`);
        // The pool has one connection so far, which the transaction takes.
        await db.execute("SET innodb_snapshot_isolation = ON");

        const transaction = db.transaction(async (tx) => {
          await readNotes(tx, table);
          await db.execute(`UPDATE ${table} SET note = 'other'`);
          await tx.execute(`UPDATE ${table} SET note = 'own'`).catch(() => {});
          await tx.execute(`INSERT INTO ${table} VALUES (1, 'after', NULL)`);
        });

        await assert.rejects(transaction, { code: "ER_CHECKREAD" });
        assert.deepEqual(await readNotes(db, table), ["other"]);
      },
    );
  }

  testExecutor("commits ten concurrent transactions", async (db, table) => {
    await Promise.all(Array.from({ length: 10 }, (_, id) =>
      db.transaction(async (tx) => {
        await tx.execute(`INSERT INTO ${table} VALUES (?, 'n', NULL)`, [id]);
      })));
    assert.equal((await readNotes(db, table)).length, 10);
  });
}

test("numberPlaceholders() numbers only the placeholders outside quotes and comments", () => {
  assert.equal(
    numberPlaceholders(`SELECT '?', 'it''s ?', "a?" /* ? */, ? -- ?\n WHERE b = ?`),
    `SELECT '?', 'it''s ?', "a?" /* ? */, $1 -- ?\n WHERE b = $2`,
  );
});

test("creating an executor from the wrong kind of client throws invalid_option", () => {
  const factories: readonly ((client: never) => unknown)[] = [
    postgresExecutor,
    pgExecutor,
    mysqlExecutor,
    sqliteExecutor,
  ];
  for (const invalid of [null, undefined, {}, "postgres://", () => {}, { query() {} }]) {
    for (const create of factories) {
      assert.throws(() => create(invalid as never), {
        code: "invalid_option",
        message: /^Cannot create an executor/,
      }, `${create.name}() must refuse ${inspect(invalid)}`);
    }
  }

  // For the wrong object from the right package, the error says what to pass instead.
  const singlePgClient = { query() {}, connect() {} } as never;
  assert.throws(() => pgExecutor(singlePgClient), /new pg\.Pool/);
  const callbackMysqlPool = { query() {}, getConnection() {}, promise() {} } as never;
  assert.throws(() => mysqlExecutor(callbackMysqlPool), /mysql2\/promise/);
});

test("checkTableName() accepts only names of up to 63 characters that need no escaping", () => {
  for (const name of ["babelqueue_idempotency", "_t", "T1", "x".repeat(63)]) checkTableName(name);
  for (const name of ["", "1t", "a-b", "a b", "s.t", 'a"', "a;--", "x".repeat(64), null, 7]) {
    assert.throws(
      () => checkTableName(name),
      { code: "invalid_option" },
      `${inspect(name)} must be refused`,
    );
  }
});

test("tx.client has the type of the driver's own transaction", () => {
  // This function is never called. The type checker verifies that each driver's methods exist.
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
