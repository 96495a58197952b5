/**
 * A child process for `orms_test.ts`. It uses the outbox, jobs and the idempotency store in one
 * ORM's transactions, and prints the results as JSON. A _recipe_ is the file in `examples/orms/`
 * that wraps the ORM's transaction in a `SqlRunner`.
 *
 * Arguments: the ORM, the dialect, the database's URL or path, and the module with the recipes.
 *
 * @module
 */

import { spawnSync } from "node:child_process";
import process from "node:process";
import { BabelQueue, defineMessage, memory } from "@bq/core";
import { sqlStore } from "@bq/core/idempotency";
import { mysqlStore, Outbox, OutboxRelay, postgresStore, sqliteStore } from "@bq/core/outbox";
import { type SqlDialect, sqliteExecutor, type SqlRunner } from "@bq/core/sql";
import { CLIENT_OPENERS, type OpenDatabase, tableName } from "../../fixtures/databases.ts";
import { assertJobsFollowTransaction } from "../job_scenario.ts";
import { ORMS } from "../orms.ts";

const URN = "urn:babel:orders:created";
const [name, dialect, url, recipes] = process.argv.slice(2) as [string, SqlDialect, string, string];

/**
 * Opens the file with the ORM's driver, because two copies of SQLite in one process do not see each
 * other's locks.
 */
async function openBetterSqlite(): Promise<OpenDatabase> {
  const specifier: string = "better-sqlite3";
  const client = new (await import(specifier)).default(url);
  return { client, executor: sqliteExecutor(client), close: () => Promise.resolve(client.close()) };
}

const { executor, client, close } = dialect === "sqlite"
  ? await openBetterSqlite()
  : CLIENT_OPENERS[dialect === "mysql" ? "mysql2" : "pg"](url);
if (dialect === "sqlite") await executor.query("PRAGMA journal_mode = WAL");
const table = tableName();
const createStore = { postgres: postgresStore, mysql: mysqlStore, sqlite: sqliteStore }[dialect];
const store = createStore(client, { table });
const idempotencyStore = sqlStore(executor, { table: `${table}_marks` });
await store.migrate();
await idempotencyStore.migrate();
const bq = new BabelQueue(memory(), { onEvent() {} });
const outbox = new Outbox(bq, store);
const orm = await ORMS[name]!(dialect, url, await import(recipes));

/** A definition with an asynchronous schema, for which the outbox reserves a row on SQLite. */
const Order = defineMessage<object, object>(URN, {
  "~standard": {
    version: 1,
    vendor: "test",
    validate: (value) => Promise.resolve({ value: value as object }),
  },
});

async function publishAndComplete(tx: SqlRunner, id: string): Promise<void> {
  await outbox.publish(tx, URN, { id, text: 'it\'s $1? :a \\ "é😀"' }, { key: "k" });
  await outbox.publish(tx, Order, { id }, { key: "k" });
  const completedClaimed = await idempotencyStore.complete(tx, id, "token", 60_000);
  if (!completedClaimed) throw new Error("not marked");
  const completedUnclaimed = await idempotencyStore.complete(tx, "unclaimed", "token", 0);
  if (completedUnclaimed) throw new Error("marked without a claim");
}

/** Returns the error of `work` as text, or "none" if it succeeds. */
async function failureOf(work: () => Promise<unknown>): Promise<string> {
  try {
    await work();
    return "none";
  } catch (error) {
    return String(error);
  }
}

// Write in a transaction that commits, in one that rolls back, and outside any transaction.
for (const id of ["committed", "undone"]) await idempotencyStore.claim(id, "token", 60_000);
await orm.transaction((tx) => publishAndComplete(tx, "committed"));
const rollback = await failureOf(() =>
  orm.transaction(async (tx) => {
    await publishAndComplete(tx, "undone");
    throw new Error("undo");
  })
);
const outside = await failureOf(() => outbox.publish(orm.outside(), URN, { id: "outside" }));

/** Tries to take SQLite's write lock in another process, and returns that process's stderr. */
function tryLockInChildProcess(): Promise<string> {
  const code = `new (require("node:sqlite").DatabaseSync)(process.argv[1]).exec("BEGIN IMMEDIATE")`;
  return Promise.resolve(String(spawnSync(process.execPath, ["-e", code, url]).stderr));
}
const rival = dialect === "sqlite" ? await orm.locking(table, tryLockInChildProcess) : undefined;

await new OutboxRelay(bq, store).drain();
const published: unknown[] = [];
bq.handle(URN, (data) => void published.push(data));
await bq.consume({ waitMs: 0 });

const jobsFailure = await failureOf(() =>
  assertJobsFollowTransaction(store, (work) => orm.transaction(work))
);

async function countRows(): Promise<number> {
  const [row] = await executor.query(`SELECT COUNT(*) AS n FROM ${table}`);
  return Number(row!["n"]);
}

// Pass the ORM's own objects without the recipe's wrapper. Every call should be refused.
const rowCountBefore = await countRows();
const refusals: Record<string, string> = {};
await failureOf(() =>
  orm.transaction(async (_, bare) => {
    for (const [what, unwrapped] of Object.entries(bare)) {
      refusals[`publish, ${what}`] = await failureOf(() => outbox.publish(unwrapped, URN, {}));
      refusals[`store, ${what}`] = await failureOf(() =>
        createStore(unwrapped, { table }).migrate()
      );
      refusals[`complete, ${what}`] = await failureOf(() =>
        idempotencyStore.complete(unwrapped as SqlRunner, "undone", "token", 0)
      );
    }
    throw new Error("undo");
  })
);

const refusedRowCount = await countRows() - rowCountBefore;

const seen = {
  committed: await idempotencyStore.seen("committed"),
  undone: await idempotencyStore.seen("undone"),
};
console.log(
  JSON.stringify({
    published,
    seen,
    rollback,
    jobsFailure,
    outside,
    rival,
    refusals,
    refusedRowCount,
  }),
);
await orm.close();
await executor.execute(`DROP TABLE ${table}`);
await executor.execute(`DROP TABLE ${table}_marks`);
await bq.close();
await close();
