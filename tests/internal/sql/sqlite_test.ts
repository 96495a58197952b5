/**
 * Tests the SQLite executor (`internal/sql/sqlite.ts` and `sqlite_busy.ts`) with two connections
 * from one process to the same file.
 *
 * A connection must wait for a lock without blocking the event loop, because the connection that
 * holds the lock could otherwise not finish.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { join } from "node:path";
import { type SqlExecutor, sqlStore } from "../../../features/idempotency/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { openSqlite } from "../../fixtures/databases.ts";

function testOnSharedFile(
  name: string,
  body: (first: SqlExecutor, second: SqlExecutor) => Promise<void>,
): void {
  test(name, async () => {
    mkdirSync(".out", { recursive: true });
    const folder = mkdtempSync(join(".out", "sqlite-"));
    const first = await openSqlite(join(folder, "db"));
    const second = await openSqlite(join(folder, "db"));
    try {
      await first.executor.execute("CREATE TABLE t (n INTEGER UNIQUE)");
      await body(first.executor, second.executor);
    } finally {
      await Promise.all([first.close(), second.close()]);
      rmSync(folder, { recursive: true });
    }
  });
}

const yieldToEventLoop = () => new Promise((resolve) => setTimeout(resolve, 0));
const readNumbers = async (db: SqlExecutor) =>
  (await db.query("SELECT n FROM t ORDER BY n")).map(({ n }) => n);

for (const mode of ["DELETE", "WAL"]) {
  testOnSharedFile(
    `SQLite, ${mode}: a write waits for another connection's transaction, without blocking it`,
    async (first, second) => {
      await first.query(`PRAGMA journal_mode = ${mode}`);
      let waiting: Promise<unknown> | undefined;
      await first.transaction(async (tx) => {
        await tx.execute("INSERT INTO t VALUES (1)");
        waiting = Promise.all([
          second.execute("INSERT INTO t VALUES (2)"),
          second.transaction((other) => other.execute("INSERT INTO t VALUES (3)")),
        ]);
        await yieldToEventLoop();
      });
      await waiting;
      assert.deepEqual(await readNumbers(first), [1, 2, 3]);
      // The executor sets `busy_timeout` to 0 for each try, and must restore the fixture's value.
      assert.equal((await second.query("PRAGMA busy_timeout"))[0]?.["timeout"], 10_000);
    },
  );
}

testOnSharedFile(
  "SQLite: a commit waits for a reader in the same process",
  async (first, second) => {
    await second.execute("BEGIN");
    await readNumbers(second);
    const writing = first.transaction((tx) => tx.execute("INSERT INTO t VALUES (1)"));
    await yieldToEventLoop();
    await second.execute("COMMIT");
    await writing;
    assert.deepEqual(await readNumbers(second), [1]);
  },
);

testOnSharedFile(
  "SQLite: on a locked file, a write fails after busy_timeout, but a repeated migrate() succeeds",
  async (first, second) => {
    await sqlStore(first).migrate();
    await second.query("PRAGMA busy_timeout = 20");
    assert.equal((await second.query("PRAGMA busy_timeout"))[0]?.["timeout"], 20);
    await first.transaction(async () => {
      await assert.rejects(second.execute("INSERT INTO t VALUES (1)"), /database is locked/);
      await sqlStore(second).migrate();
    });
  },
);

testOnSharedFile(
  "SQLite: a transaction that the database has rolled back refuses further statements",
  async (first) => {
    await assert.rejects(
      first.transaction(async (tx) => {
        // The duplicate makes SQLite roll back, so the next INSERT would be committed on its own.
        await tx.execute("INSERT OR ROLLBACK INTO t VALUES (1), (1)").catch(() => {});
        await tx.execute("INSERT INTO t VALUES (2)");
      }),
      /UNIQUE/,
    );
    assert.deepEqual(await readNumbers(first), []);
  },
);
