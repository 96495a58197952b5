/**
 * Tests that the settings in `docs/guides/outbox.md` protect the library's tables from the real
 * `drizzle-kit push`, which otherwise drops tables that are not in the application's schema.
 *
 * @module
 * @level long
 */

import { BabelQueue, memory } from "@bq/core";
import { sqlCompanion } from "@bq/core/companion";
import { sqlStore } from "@bq/core/idempotency";
import { Outbox, OutboxRelay } from "@bq/core/outbox";
import { sqlRateLimitStore } from "@bq/core/rate-limit";
import type { SqlExecutor } from "@bq/core/sql";
import assert from "node:assert/strict";
import { mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { root, run } from "../../tools/shell.ts";
import { absentSql, startSql } from "../fixtures/brokers/mod.ts";
import { CLIENT_OPENERS, openSqlite } from "../fixtures/databases.ts";
import { child, test } from "../fixtures/harness.ts";
import { STORE_FACTORIES } from "./sql_fixture.ts";

const PACKAGES = ["drizzle-kit@0.31", "drizzle-orm@0.45", "pg@8", "@libsql/client@0"];
const PROJECT = `${root}.out/drizzle-kit`;
/** The first test also waits for the install. */
const TIMEOUT_MS = 600_000;
const guide = readFileSync(`${root}docs/guides/outbox.md`, "utf8");

let installing: Promise<void> | undefined;

async function install(): Promise<void> {
  mkdirSync(PROJECT, { recursive: true });
  writeFileSync(`${PROJECT}/package.json`, "{}");
  const flags = ["--ignore-scripts", "--no-audit", "--prefer-offline"];
  const { code, output } = await run("npm", ["install", ...flags, ...PACKAGES], { cwd: PROJECT });
  assert.equal(code, 0, output);
}

/** Pushes a schema with only a `users` table. The config copies the guide's line for `option`. */
async function push(kind: "pg" | "sqlite", url: string, option: string): Promise<void> {
  const [setting] = new RegExp(`^${option}: .*`, "m").exec(guide)!;
  const dialect = kind === "pg" ? "postgresql" : kind;
  writeFileSync(
    `${PROJECT}/schema.ts`,
    `import { integer, ${kind}Table } from "drizzle-orm/${kind}-core";\n` +
      `export const users = ${kind}Table("users", { id: integer() });`,
  );
  writeFileSync(
    `${PROJECT}/drizzle.config.ts`,
    `export default { dialect: "${dialect}", schema: "schema.ts", dbCredentials: { url: "${url}" }, ${setting}\n};`,
  );
  const args = ["node_modules/drizzle-kit/bin.cjs", "push"];
  const { stdout, stderr } = await child("node", args, { cwd: PROJECT, timeoutMs: 120_000 });
  // drizzle-kit exits with 0 even after an error, so check its output.
  assert.match(stdout, /Changes applied/, stdout + stderr);
}

/** Creates the library's tables, and asserts that a push keeps them and the outbox still works. */
async function assertPushKeepsTables(
  db: SqlExecutor,
  options: { schema?: string },
  listTablesSql: string,
  runPush: () => Promise<void>,
): Promise<void> {
  const listTables = async () => (await db.query(listTablesSql)).map(({ name }) => name).sort();
  const store = STORE_FACTORIES[db.dialect](db, options);
  await store.migrate();
  for (const createStore of [sqlStore, sqlRateLimitStore, sqlCompanion]) {
    await createStore(db, options).migrate();
  }
  const libraryTables = await listTables();
  assert.equal(libraryTables.length, 8, `the four stores created ${libraryTables}`);

  await runPush();
  assert.deepEqual(await listTables(), [...libraryTables, "users"]);

  const bq = new BabelQueue(memory());
  await db.transaction((tx) => new Outbox(bq, store).publish(tx, "urn:babel:mail:welcome", {}));
  assert.equal((await new OutboxRelay(bq, store).drain()).published, 1);
  await bq.close();
}

test(
  "drizzle-kit push with the guide's filter keeps the library's tables on PostgreSQL",
  async () => {
    installing ??= install();
    await installing;
    const database = await startSql("postgres", { own: true });
    const { executor, close } = CLIENT_OPENERS.postgres(database.url);
    try {
      await executor.execute("CREATE SCHEMA bq");
      const listTablesSql =
        "SELECT tablename AS name FROM pg_tables WHERE schemaname IN ('public', 'bq')";
      await assertPushKeepsTables(
        executor,
        { schema: "bq" },
        listTablesSql,
        () => push("pg", database.url, "schemaFilter"),
      );
    } finally {
      await close();
      await database.stop();
    }
  },
  { ignore: await absentSql("postgres"), timeoutMs: TIMEOUT_MS },
);

test("drizzle-kit push with the guide's filter keeps the library's tables on SQLite", async () => {
  installing ??= install();
  await installing;
  const file = `${PROJECT}/${crypto.randomUUID()}.db`;
  const { executor, close } = await openSqlite(file);
  try {
    const listTablesSql =
      "SELECT name FROM sqlite_master WHERE type = 'table' AND name NOT LIKE 'sqlite%'";
    await assertPushKeepsTables(
      executor,
      {},
      listTablesSql,
      () => push("sqlite", `file:${file}`, "tablesFilter"),
    );
  } finally {
    await close();
    for (const suffix of ["", "-wal", "-shm"]) rmSync(file + suffix, { force: true });
  }
}, { timeoutMs: TIMEOUT_MS });
