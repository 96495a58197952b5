/**
 * The rows that SQL stores read beside many kept rows, or many timers of one time. SQLite counts
 * none, so its query plans are checked instead.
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

/** An executor that can run some work on one connection, and tell its cost. */
function metered(executor: SqlExecutor<unknown>) {
  let measured: SqlRunner | undefined;
  let plans = "";
  const query = async (sql: string, values?: readonly SqlValue[]) => {
    if (measured?.dialect === "sqlite") {
      const steps = await measured.query(`EXPLAIN QUERY PLAN ${sql}`, values);
      plans += steps.map(({ detail }) => `${detail}\n`).join("");
    }
    return await (measured ?? executor).query(sql, values);
  };
  const costOf = async (table: string, work: () => Promise<void>) => {
    await executor.query(`ANALYZE ${executor.dialect === "mysql" ? "TABLE " : ""}${table}`);
    return await executor.transaction(async (tx) => {
      measured = tx;
      plans = "";
      const before = await countRowsRead(tx, table);
      await work();
      measured = undefined;
      return { rows: await countRowsRead(tx, table) - before, plans };
    });
  };
  return { executor: { ...executor, query }, costOf };
}

for (const { name, ignore, open } of await clientsOfFile()) {
  test(`an outbox over ${name} counts its backlog without reading kept rows`, async () => {
    const database = await open();
    const { executor, costOf } = metered(database.executor);
    const table = tableName();
    const store = STORE_FACTORIES[executor.dialect](executor, { table });
    const assertCheap = async () => {
      const { rows, plans } = await costOf(table, async () => {
        const { pending, parked } = await store.backlog();
        assert.deepEqual({ pending, parked }, { pending: 2, parked: 3 });
      });
      assert.ok(rows < 100, `${rows} rows`);
      assert.doesNotMatch(plans, new RegExp(`^SCAN ${table}$`, "m"));
    };
    try {
      await store.migrate();
      await insertRows(executor, table, ROWS, "NULL", "'published'");
      await insertRows(executor, table, 3, "NULL", "'parked'");
      await insertRows(executor, table, 2, "NULL");
      await assertCheap();
      if (executor.dialect === "mysql") return;
      // The manual's statement would fail if `migrate` had built the index on this older table.
      await executor.execute(`DROP INDEX ${table}_parked`);
      await store.migrate();
      const how = executor.dialect === "postgres" ? "CONCURRENTLY" : "";
      await executor.execute(
        `CREATE INDEX ${how} ${table}_parked ON ${table} (id) WHERE status = 'parked'`,
      );
      await assertCheap();
    } finally {
      await database.close();
    }
  }, { ignore });

  test(`a companion over ${name} pages through timers of one time in both directions`, async () => {
    const database = await open();
    const { executor, costOf } = metered(database.executor);
    const table = tableName();
    const store = sqlStore(executor, table);
    const { signal } = new AbortController();
    try {
      for (let from = 0; from < ROWS; from += 500) {
        const ids = Array.from({ length: 500 }, (_, n) => `${from + n}`);
        await store.put(
          ids.map((id) => ({ id, version: id, queue: "q", dueAtMs: 7, data: new Uint8Array(300) })),
          signal,
        );
      }
      for (const list of [store.list, store.listBack!]) {
        const { rows, plans } = await costOf(`${table}_timers`, async () => {
          const all: { id: string; dueAtMs: number }[] = [];
          for (let page = 0; page <= ROWS / 100; page++) {
            all.push(
              ...await list.call(
                store,
                "q",
                { max: 100, maxBytes: 1e6, after: all.at(-1) },
                signal,
              ),
            );
          }
          assert.deepEqual({ read: all.length, different: new Set(all.map(({ id }) => id)).size }, {
            read: ROWS,
            different: ROWS,
          });
        });
        // MySQL also counts the rows of its temporary tables. Without a seek, each timer costs over 50.
        assert.ok(rows < (executor.dialect === "mysql" ? 20 : 3) * ROWS, `${rows} rows`);
        if (executor.dialect === "sqlite") assert.match(plans, /\(due_at,id\)[<>]/);
      }
    } finally {
      await database.close();
    }
  }, { ignore });
}
