/**
 * Tests that the server frees a vanished worker's locks, through the executors' `idleTimeoutMs`
 * (`internal/sql/`) and `features/idempotency/bounded_transaction.ts`.
 *
 * A worker _vanishes_ when it stops sending but leaves its connection open, which is all that the
 * server sees of a lost machine.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { systemClock } from "../../../core/clock.ts";
import { boundedTransaction } from "../../../features/idempotency/bounded_transaction.ts";
import type { SqlExecutor } from "../../../internal/sql/mod.ts";
import { sqlStore } from "../../features/companion/store_sql_suite.ts";
import { claimOf, NEVER_ABORTED, timer } from "../../features/companion/store_suite.ts";
import { clientsOfFile, tableName } from "../../fixtures/databases.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const servers = (await clientsOfFile()).filter(({ url, ignore }) => url && !ignore);

/** Wraps an executor so that its transactions go silent before the commit, until `comeBack()`. */
function vanishBeforeCommit(db: SqlExecutor) {
  const silent = Promise.withResolvers<void>();
  const cameBack = Promise.withResolvers<void>();
  const transaction: SqlExecutor["transaction"] = (work, options) =>
    db.transaction(async (tx) => {
      const result = await work(tx);
      silent.resolve();
      return await cameBack.promise.then(() => result);
    }, options);
  return { db: { ...db, transaction }, silent: silent.promise, comeBack: cameBack.resolve };
}

/** Tests all clients concurrently, because each has to wait for its server's timeout. */
function testOnEachServer(title: string, work: (db: SqlExecutor) => Promise<void>) {
  test(title, async () => {
    await Promise.all(servers.map(async ({ name, open }) => {
      const { executor, close } = await open();
      await work(executor).catch((cause) => Promise.reject(new Error(name, { cause })));
      await close();
    }));
  }, { ignore: servers.length === 0, sanitize: false });
}

testOnEachServer(
  "another worker can claim the timers that a vanished worker had locked",
  async (db) => {
    const table = tableName();
    const vanished = vanishBeforeCommit(db);
    const store = sqlStore(db, table);
    await store.put([timer("a")], NEVER_ABORTED);
    const lateCommitRejected = assert.rejects(
      sqlStore(vanished.db, table).claim(claimOf(), NEVER_ABORTED),
    );
    await vanished.silent;
    await eventually(async () => (await store.claim(claimOf(), NEVER_ABORTED)).timers.length === 1);
    vanished.comeBack();
    await lateCommitRejected;
  },
);

testOnEachServer(
  "a handler's transaction outlasts its lease only while its worker lives",
  async (db) => {
    const table = tableName();
    const vanished = vanishBeforeCommit(db);
    await db.execute(`CREATE TABLE ${table} (id INT PRIMARY KEY)`);
    const insert = `INSERT INTO ${table} VALUES (?)`;

    // The lease is 10 s, the shortest idle timeout. Heartbeats keep this transaction open for 12 s.
    const liveTransaction = boundedTransaction(db, 10_000, NEVER_ABORTED, async (tx) => {
      await tx.execute(insert, [1]);
      await systemClock.sleep(12_000);
    });
    const lateCommitRejected = assert.rejects(
      boundedTransaction(
        vanished.db,
        10_000,
        NEVER_ABORTED,
        async (tx) => void await tx.execute(insert, [2]),
      ),
    );
    await vanished.silent;

    // This blocks on the primary key until the server rolls back the vanished worker's INSERT.
    await db.execute(insert, [2]);
    vanished.comeBack();
    await Promise.all([liveTransaction, lateCommitRejected]);
    assert.equal((await db.query(`SELECT id FROM ${table}`)).length, 2);
  },
);

testOnEachServer(
  "'idleTimeoutMs' applies inside its transaction, and is reset afterwards",
  async (db) => {
    const showTimeout = db.dialect === "mysql"
      ? "SELECT @@wait_timeout AS seconds"
      : "SHOW idle_in_transaction_session_timeout";
    const before = await db.query(showTimeout);
    const inside = await db.transaction((tx) => tx.query(showTimeout), { idleTimeoutMs: 77_000 });
    assert.match(JSON.stringify(inside), /77/);
    assert.deepEqual(await db.query(showTimeout), before);
  },
);
