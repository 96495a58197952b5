/**
 * Tests that two queries stay cheap on large tables: the outbox's `backlog()`
 * (`outbox/sql_store.ts`), and the companion's paging of timers (`features/companion/sql/`).
 *
 * The bounds on rows read are budgets. SQLite does not count the rows that it reads, so its query
 * plans are checked instead.
 *
 * @module
 * @level short
 */

import type { SqlExecutor, SqlRunner, SqlValue } from "@bq/core/sql";
import assert from "node:assert/strict";
import { sqlStore } from "../features/companion/store_sql_suite.ts";
import { clientsOfFile, tableName } from "../fixtures/databases.ts";
import { test } from "../fixtures/harness.ts";
import { countRowsRead, insertRows } from "./rows_read.ts";
import { STORE_FACTORIES } from "./sql_fixture.ts";

const ROWS = 10_000;

/**
 * Wraps an executor. `measure` runs the queries of `work` in one transaction, and returns the
 * number of rows that they read and, on SQLite, their plans.
 */
function createMeter(executor: SqlExecutor<unknown>) {
  let measuredTransaction: SqlRunner | undefined;
  let plans = "";
  const query = async (sql: string, values?: readonly SqlValue[]) => {
    if (measuredTransaction?.dialect === "sqlite") {
      const steps = await measuredTransaction.query(`EXPLAIN QUERY PLAN ${sql}`, values);
      plans += steps.map(({ detail }) => `${detail}\n`).join("");
    }
    return await (measuredTransaction ?? executor).query(sql, values);
  };
  const measure = async (table: string, work: () => Promise<void>) => {
    await executor.query(`ANALYZE ${executor.dialect === "mysql" ? "TABLE " : ""}${table}`);
    return await executor.transaction(async (tx) => {
      measuredTransaction = tx;
      plans = "";
      const before = await countRowsRead(tx, table);
      await work();
      measuredTransaction = undefined;
      return { rows: await countRowsRead(tx, table) - before, plans };
    });
  };
  return { executor: { ...executor, query }, measure };
}

for (const { name, ignore, open } of await clientsOfFile()) {
  test(`an outbox over ${name} counts its backlog without reading published rows`, async () => {
    const database = await open();
    const { executor, measure } = createMeter(database.executor);
    const table = tableName();
    const store = STORE_FACTORIES[executor.dialect](executor, { table });
    const assertBacklogIsCheap = async () => {
      const { rows, plans } = await measure(table, async () => {
        const { pending, parked } = await store.backlog();
        assert.deepEqual({ pending, parked }, { pending: 2, parked: 3 });
      });
      assert.ok(rows < 100, `the database read ${rows} rows`);
      assert.doesNotMatch(plans, new RegExp(`^SCAN ${table}$`, "m"));
    };
    try {
      await store.migrate();
      await insertRows(executor, table, ROWS, "NULL", "'published'");
      await insertRows(executor, table, 3, "NULL", "'parked'");
      await insertRows(executor, table, 2, "NULL");
      await assertBacklogIsCheap();
      if (executor.dialect === "mysql") return;

      // An older table has no index of parked rows, and `migrate` must leave it that way.
      // Otherwise this statement from `docs/reference/outbox.md` would fail.
      await executor.execute(`DROP INDEX ${table}_parked`);
      await store.migrate();
      const concurrently = executor.dialect === "postgres" ? "CONCURRENTLY" : "";
      await executor.execute(
        `CREATE INDEX ${concurrently} ${table}_parked ON ${table} (id) WHERE status = 'parked'`,
      );
      await assertBacklogIsCheap();
    } finally {
      await database.close();
    }
  }, { ignore });

  test(
    `a companion over ${name} pages both ways through timers with the same due time, without rescanning`,
    async () => {
      const database = await open();
      const { executor, measure } = createMeter(database.executor);
      const table = tableName();
      const store = sqlStore(executor, table);
      const { signal } = new AbortController();
      try {
        for (let from = 0; from < ROWS; from += 500) {
          const ids = Array.from({ length: 500 }, (_, n) => `${from + n}`);
          await store.put(
            ids.map((id) => ({
              id,
              version: id,
              queue: "q",
              dueAtMs: 7,
              data: new Uint8Array(300),
            })),
            signal,
          );
        }
        for (const method of ["list", "listBack"] as const) {
          const { rows, plans } = await measure(`${table}_timers`, async () => {
            const timers: { id: string; dueAtMs: number }[] = [];
            for (let page = 0; page <= ROWS / 100; page++) {
              const options = { max: 100, maxBytes: 1e6, after: timers.at(-1) };
              timers.push(...await store[method]!("q", options, signal));
            }
            assert.equal(timers.length, ROWS, `${method}() returned ${timers.length} timers`);
            const distinctIds = new Set(timers.map(({ id }) => id)).size;
            assert.equal(distinctIds, ROWS, `${method}() returned ${distinctIds} distinct ids`);
          });
          // MySQL also counts the rows of its temporary tables. Without an index seek, each timer
          // costs over 50 reads.
          const maxReadsPerTimer = executor.dialect === "mysql" ? 20 : 3;
          assert.ok(rows < maxReadsPerTimer * ROWS, `${method}() read ${rows} rows`);
          if (executor.dialect === "sqlite") assert.match(plans, /\(due_at,id\)[<>]/);
        }
      } finally {
        await database.close();
      }
    },
    { ignore },
  );
}
