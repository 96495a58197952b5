/**
 * Tests the recommended PostgreSQL clients behind PgBouncer (`internal/sql/postgres_pooler.ts`),
 * and the library's replacement for `begin` in `postgres` 3 (`internal/sql/postgres3_begin.ts`).
 *
 * A connection's _pipeline_ holds the queries that await a response. If it is full, the original
 * `begin` can leave a transaction open on a pooled connection, and later writes there are lost.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { sqlCompanion } from "@bq/core/companion";
import { sqlStore, withTransaction } from "@bq/core/idempotency";
import { postgresExecutor } from "@bq/core/sql";
import postgres from "postgres";
import postgres3 from "postgres-3";
import { absentSql, brokerOfFile, startSql } from "../../fixtures/brokers/mod.ts";
import { absentPgbouncer, startPgbouncer } from "../../fixtures/brokers/pgbouncer.ts";
import { IS_BUN } from "../../fixtures/bun_clients.ts";
import { URN } from "../../fixtures/client.ts";
import { CLIENT_OPENERS, type OpenDatabase, tableName } from "../../fixtures/databases.ts";
import { test } from "../../fixtures/harness.ts";

const ignore = await absentSql("postgres", { own: true });
const database = brokerOfFile(ignore, () => startSql("postgres", { own: true }));
const NUMBERS = Array.from({ length: 200 }, (_, n) => n);

/** Runs `work` on a new table, and returns the numbers that another session then finds in it. */
async function committedBy(work: (table: string) => Promise<unknown>): Promise<unknown[]> {
  const { executor, close } = CLIENT_OPENERS.pg(database().url);
  const table = tableName();
  try {
    await executor.execute(`CREATE TABLE ${table} (n int)`);
    await work(table);
    return (await executor.query(`SELECT n FROM ${table} ORDER BY n`)).map(({ n }) => n);
  } finally {
    await close();
  }
}

function toOpenDatabase(sql: postgres.Sql): OpenDatabase {
  return { executor: postgresExecutor(sql), client: sql, close: () => sql.end() };
}

const PIPELINE_OF_ONE = { prepare: false, max_pipeline: 1, max_lifetime: null };

/** The clients and settings that docs/brokers/hosted.md recommends behind a pooler. */
const RECOMMENDED: Record<string, (url: string) => OpenDatabase> = {
  pg: CLIENT_OPENERS.pg,
  "postgres 4": (url) => toOpenDatabase(postgres(url, PIPELINE_OF_ONE)),
  ...IS_BUN && {
    "Bun.SQL": (url: string) =>
      toOpenDatabase(new (Object(globalThis).Bun.SQL)(url, { prepare: false })),
  },
};

for (const [name, open] of Object.entries(RECOMMENDED)) {
  test(`behind PgBouncer, ${name} commits every write of 20 handlers on one pool`, async () => {
    const pooler = await startPgbouncer(database());
    const { executor, close } = open(pooler.url);
    const rows = await committedBy(async (table) => {
      const store = sqlStore(executor, { table: `${table}_marks` });
      await store.migrate();
      const companion = sqlCompanion(executor, { table });
      const bq = new BabelQueue(memory(), { companion, concurrency: 20, deadLetter: true });
      const insert = `INSERT INTO ${table} VALUES (?)`;
      bq.handle(
        URN,
        withTransaction(store, async ({ n }, _, tx) => {
          await tx.execute(insert, [Number(n)]);
        }),
      );
      bq.handle(`${URN}-plain`, async ({ n }) => {
        await executor.execute(insert, [Number(n)]);
        await bq.publish(URN, {}, { delayMs: 86_400_000, cancelable: true });
      });
      try {
        // Odd numbers are written in a transaction. Even numbers are not, and also store a timer.
        for (const n of NUMBERS) await bq.publish(n % 2 ? URN : `${URN}-plain`, { n });
        assert.equal((await bq.consume({ waitMs: 0 })).handled, NUMBERS.length);
        assert.equal((await bq.size()).timers, NUMBERS.length / 2);
      } finally {
        await bq.close();
      }
    }).finally(close).finally(() => pooler.stop());
    assert.deepEqual(rows, NUMBERS);
  }, { ignore: ignore || await absentPgbouncer(), lingers: true });
}

for (const options of [{ max: 1 }, { max: 3, fetch_types: false }]) {
  test(
    `postgres 3 loses no write when its pipelines are full: ${JSON.stringify(options)}`,
    async () => {
      const settings = { ...options, max_pipeline: 2, max_lifetime: null };
      const sql = postgres3(database().url, settings);
      const executor = postgresExecutor(sql);
      const rows = await committedBy((table) =>
        Promise.all(NUMBERS.map(async (n) => {
          const insert = `INSERT INTO ${table} VALUES (${n})`;
          // Uneven gaps put a BEGIN at every position in a pipeline.
          if (n % 7 === 3 || n % 5 === 0) await executor.transaction((tx) => tx.execute(insert));
          else await sql.unsafe(insert).execute();
        }))
      ).finally(() => sql.end());
      assert.deepEqual(rows, NUMBERS);
    },
    { ignore, lingers: true },
  );
}

test(
  "postgres 3 loses no write if a transaction begins while a read is retried after a migration",
  async () => {
    const sql = postgres3(database().url, { max: 1, max_lifetime: null });
    const rows = await committedBy(async (table) => {
      const read = () => sql`SELECT * FROM ${sql(table)} WHERE n = ${1}`.execute();
      await read();
      // This invalidates the prepared read, so the client has to retry the next one.
      await sql`ALTER TABLE ${sql(table)} ADD note text`;
      await Promise.all([
        read(),
        postgresExecutor(sql).transaction((tx) => tx.execute(`INSERT INTO ${table} VALUES (1)`)),
      ]);
      // This write would be lost if the only connection were still in a transaction.
      await sql`INSERT INTO ${sql(table)} VALUES (2)`;
    }).finally(() => sql.end());
    assert.deepEqual(rows, [1, 2]);
  },
  { ignore, lingers: true },
);

test(
  "on postgres 3, tx.client has the driver's members, and savepoints, files and cursors work",
  async () => {
    const sql = postgres3(database().url, { max_lifetime: null });
    const file = new URL("insert_row.sql", import.meta.url);
    const rows = await committedBy(async (table) => {
      const driverMembers = await sql.begin((tx) => Object.keys(tx).sort());
      // insert_row.sql writes to `file_rows`.
      await sql`CREATE VIEW file_rows AS SELECT n FROM ${sql(table)}`;
      await postgresExecutor(sql).transaction(async ({ client: tx }) => {
        assert.deepEqual(Object.keys(tx).sort(), driverMembers);
        await tx.savepoint((inner) => [inner`INSERT INTO ${tx(table)} ${tx({ n: 1 })}`]);

        // A division by zero (SQLSTATE 22012) rolls back its savepoint, even if it is caught.
        const rolledBack = tx.savepoint("named", async (inner) => {
          await inner.file(file, [2]);
          await inner`SELECT 1 / 0`.catch(() => {});
        });
        await assert.rejects(rolledBack, { code: "22012" });

        await tx.file(file, [3]);
        const cursorRows: unknown[] = [];
        for await (const [row] of tx`SELECT n FROM ${tx(table)} ${tx`ORDER BY n`}`.cursor()) {
          cursorRows.push(row?.["n"]);
        }
        assert.deepEqual(cursorRows, [1, 3]);
      });
    }).finally(() => sql.end());
    assert.deepEqual(rows, [1, 3]);
  },
  { ignore, lingers: true },
);

test("'max_pipeline: 1' gets one warning on postgres 3, and none on postgres 4", () => {
  const { warn } = console;
  const warnings: string[] = [];
  console.warn = (text) => warnings.push(text);
  try {
    postgresExecutor(postgres(database().url, PIPELINE_OF_ONE));
    assert.equal(warnings.length, 0);
    const sql = postgres3(database().url, PIPELINE_OF_ONE);
    postgresExecutor(sql);
    postgresExecutor(sql);
  } finally {
    console.warn = warn;
  }
  assert.equal(warnings.length, 1);
  assert.match(warnings[0]!, /max_pipeline: 1.*Your own sql\.begin\(\) calls/);
}, { ignore });
