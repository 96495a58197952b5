/**
 * Runs the guide's recipe for one ORM on one database, and prints what happened as JSON.
 * Arguments: the ORM, the dialect, the URL or file, and the module with the recipes.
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
import { ORMS } from "../orms.ts";

const URN = "urn:babel:orders:created";
const [name, dialect, url, recipes] = process.argv.slice(2) as [string, SqlDialect, string, string];

/** Two copies of SQLite in one process do not see each other's locks, so the stores use the ORM's driver. */
async function openBetterSqlite(): Promise<OpenDatabase> {
  const untyped: string = "better-sqlite3";
  const client = new (await import(untyped)).default(url);
  return { client, executor: sqliteExecutor(client), close: () => Promise.resolve(client.close()) };
}

const { executor, client, close } = dialect === "sqlite"
  ? await openBetterSqlite()
  : CLIENT_OPENERS[dialect === "mysql" ? "mysql2" : "pg"](url);
if (dialect === "sqlite") await executor.query("PRAGMA journal_mode = WAL");
const table = tableName();
const make = { postgres: postgresStore, mysql: mysqlStore, sqlite: sqliteStore }[dialect];
const store = make(client, { table });
const marks = sqlStore(executor, { table: `${table}_marks` });
await store.migrate();
await marks.migrate();
const bq = new BabelQueue(memory(), { onEvent() {} });
const outbox = new Outbox(bq, store);
const orm = await ORMS[name]!(dialect, url, await import(recipes));

/** Its schema is asynchronous, so on SQLite the row is reserved first. */
const Order = defineMessage<object, object>(URN, {
  "~standard": {
    version: 1,
    vendor: "test",
    validate: (value) => Promise.resolve({ value: value as object }),
  },
});

async function write(tx: SqlRunner, id: string): Promise<void> {
  await outbox.publish(tx, URN, { id, text: 'it\'s $1? :a \\ "é😀"' }, { key: "k" });
  await outbox.publish(tx, Order, { id }, { key: "k" });
  if (!await marks.complete(tx, id, "token", 60_000)) throw new Error("not marked");
  if (await marks.complete(tx, "unclaimed", "token", 0)) throw new Error("marked without a claim");
}

async function failureOf(work: () => Promise<unknown>): Promise<string> {
  try {
    await work();
    return "none";
  } catch (error) {
    return String(error);
  }
}

for (const id of ["committed", "undone"]) await marks.claim(id, "token", 60_000);
await orm.transaction((tx) => write(tx, "committed"));
const rollback = await failureOf(() =>
  orm.transaction(async (tx) => {
    await write(tx, "undone");
    throw new Error("undo");
  })
);
const outside = await failureOf(() => outbox.publish(orm.outside(), URN, { id: "outside" }));

/** Asks for the write lock in another process, and returns its errors. */
function writeElsewhere(): Promise<string> {
  const code = `new (require("node:sqlite").DatabaseSync)(process.argv[1]).exec("BEGIN IMMEDIATE")`;
  return Promise.resolve(String(spawnSync(process.execPath, ["-e", code, url]).stderr));
}
const rival = dialect === "sqlite" ? await orm.locking(table, writeElsewhere) : undefined;

await new OutboxRelay(bq, store).drain();
const published: unknown[] = [];
bq.handle(URN, (data) => void published.push(data));
await bq.consume({ waitMs: 0 });

const refusals: Record<string, string> = {};
await failureOf(() =>
  orm.transaction(async (_, bare) => {
    for (const [what, given] of Object.entries(bare)) {
      refusals[`publish, ${what}`] = await failureOf(() => outbox.publish(given, URN, {}));
      refusals[`store, ${what}`] = await failureOf(() => make(given, { table }).migrate());
      refusals[`complete, ${what}`] = await failureOf(() =>
        marks.complete(given as SqlRunner, "undone", "token", 0)
      );
    }
    throw new Error("undo");
  })
);

const seen = { committed: await marks.seen("committed"), undone: await marks.seen("undone") };
console.log(JSON.stringify({ published, seen, rollback, outside, rival, refusals }));
await orm.close();
await executor.execute(`DROP TABLE ${table}`);
await executor.execute(`DROP TABLE ${table}_marks`);
await bq.close();
await close();
