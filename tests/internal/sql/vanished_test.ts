/**
 * A client that vanishes inside one of our transactions keeps no locks on the server.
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

/** An executor whose transactions fall silent before their commit, which is all that the server sees of a lost machine. */
function vanishing(db: SqlExecutor) {
  const [silent, over] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
  const transaction: SqlExecutor["transaction"] = (work, options) =>
    db.transaction(async (tx) => {
      const result = await work(tx);
      silent.resolve();
      return await over.promise.then(() => result);
    }, options);
  return { db: { ...db, transaction }, silent: silent.promise, comeBack: over.resolve };
}

/** The clients run side by side, because each waits for its server's timeout. */
function onEachServer(title: string, work: (db: SqlExecutor) => Promise<void>) {
  test(title, async () => {
    await Promise.all(servers.map(async ({ name, open }) => {
      const { executor, close } = await open();
      await work(executor).catch((cause) => Promise.reject(new Error(name, { cause })));
      await close();
    }));
  }, { ignore: servers.length === 0, sanitize: false });
}

onEachServer("another worker gets the timers that a vanished one had locked", async (db) => {
  const [table, gone] = [tableName(), vanishing(db)];
  const store = sqlStore(db, table);
  await store.put([timer("a")], NEVER_ABORTED);
  const lost = assert.rejects(sqlStore(gone.db, table).claim(claimOf(), NEVER_ABORTED));
  await gone.silent;
  await eventually(async () => (await store.claim(claimOf(), NEVER_ABORTED)).timers.length === 1);
  gone.comeBack();
  await lost;
});

onEachServer(
  "a handler's transaction outlasts its lease only while its worker lives",
  async (db) => {
    const [table, gone] = [tableName(), vanishing(db)];
    await db.execute(`CREATE TABLE ${table} (id INT PRIMARY KEY)`);
    const insert = `INSERT INTO ${table} VALUES (?)`;
    const living = boundedTransaction(db, 10_000, NEVER_ABORTED, async (tx) => {
      await tx.execute(insert, [1]);
      await systemClock.sleep(12_000);
    });
    const lost = assert.rejects(
      boundedTransaction(
        gone.db,
        10_000,
        NEVER_ABORTED,
        async (tx) => void await tx.execute(insert, [2]),
      ),
    );
    await gone.silent;
    await db.execute(insert, [2]);
    gone.comeBack();
    await Promise.all([living, lost]);
    assert.equal((await db.query(`SELECT id FROM ${table}`)).length, 2);
  },
);

onEachServer("the limit of a transaction does not stay on its connection", async (db) => {
  const show = db.dialect === "mysql"
    ? "SELECT @@wait_timeout AS seconds"
    : "SHOW idle_in_transaction_session_timeout";
  const before = await db.query(show);
  const inside = await db.transaction((tx) => tx.query(show), { idleTimeoutMs: 77_000 });
  assert.match(JSON.stringify(inside), /77/);
  assert.deepEqual(await db.query(show), before);
});
