/**
 * The rows that a database reads for each published row do not grow with the backlog.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { systemClock } from "../../core/clock.ts";
import type { SqlRunner } from "../../outbox/mod.ts";
import { test } from "../fixtures/harness.ts";
import { clientsOfFile, openSqlite, tableName } from "../fixtures/databases.ts";
import { countRowsRead, insertRows } from "./rows_read.ts";
import { STORE_FACTORIES } from "./sql_fixture.ts";

const BACKLOG = 10_000;
const BATCH = 10;
const CLAIMS = 15;
/** Reads that one claim may need on average; a scan of the backlog is far above it. */
const MAX_READS = 2_500;

type Part = readonly [count: number, key: string, status?: string];

/** Backlogs, and the rows that each claim must give at least. */
const SHAPES: readonly (readonly [name: string, perClaim: number, ...parts: Part[]])[] = [
  ["no keys", BATCH, [BACKLOG, "NULL"]],
  ["a key for each row", BATCH, [BACKLOG, "n"]],
  ["one key", 1, [BACKLOG, "'hot'"]],
  ["three keys, one after the other", 3, [4_000, "'a'"], [4_000, "'b'"], [2_000, "'c'"]],
  ["rows behind a parked key", BATCH, [1, "'x'", "'parked'"], [BACKLOG, "'x'"], [900, "n"]],
  ["one key with kept rows", 1, [BACKLOG, "'hot'", "'published'"], [900, "'hot'"]],
];

for (const { name, ignore, open } of await clientsOfFile()) {
  // The statements are those of `postgres`, which also prepares.
  if (name === "pg") continue;
  for (const [shape, perClaim, ...parts] of SHAPES) {
    test(
      `outbox over ${name} reads a bounded number of rows for a backlog of ${shape}`,
      async () => {
        const { executor, close } = await open();
        const { dialect } = executor;
        const table = tableName();
        const analyze = `ANALYZE ${dialect === "mysql" ? "TABLE " : ""}${table}`;
        const { elapsed } = systemClock;
        // A store reads blocked rows again as time passes.
        Object.assign(systemClock, { elapsed: () => 0 });
        let db: SqlRunner = executor;
        const statements: string[] = [];
        const store = STORE_FACTORIES[dialect]({
          dialect,
          query: (sql: string, values: []) => (statements.push(sql), db.query(sql, values)),
          execute: (sql: string, values: []) => (statements.push(sql), db.execute(sql, values)),
        }, { table });
        let ids: string[] = [];
        /** Claims and marks as a relay does. A transaction keeps each claim on the connection whose counters it reads. */
        const relay = async (claims: number) => {
          const sum = { rows: 0, reads: 0 };
          statements.length = 0;
          for (let claim = 0; claim < claims; claim++) {
            await executor.transaction(async (tx) => {
              db = tx;
              const before = await countRowsRead(tx, table);
              ids = (await store.markAndClaim(ids, BATCH, 60_000, true)).records.map(({ id }) =>
                id
              );
              sum.reads += await countRowsRead(tx, table) - before;
            });
            sum.rows += ids.length;
          }
          return sum;
        };
        try {
          await store.migrate();
          await insertRows(executor, table, 10, "'quiet'");
          await executor.query(analyze);
          assert.equal((await relay(12)).rows, 10);
          for (const [count, key, status] of parts) {
            await insertRows(executor, table, count, key, status);
          }
          // The first claims pass the blocked rows once.
          await relay(CLAIMS);
          for (const statistics of ["old", "new"]) {
            if (statistics === "new") await executor.query(analyze);
            const sum = await relay(CLAIMS);
            assert.equal(sum.rows, CLAIMS * perClaim);
            const each = sum.reads / CLAIMS;
            assert.ok(each < MAX_READS, `${each} reads a claim with ${statistics} statistics`);
            assert.ok(statements.length <= 5 * CLAIMS, `${statements.length} statements`);
            if (dialect === "sqlite") {
              for (const sql of statements) await assertPlan(executor, table, sql);
            }
          }
          await executor.execute(`DROP TABLE ${table}`);
        } finally {
          Object.assign(systemClock, { elapsed });
          await close();
        }
      },
      { ignore },
    );
  }
}

test("a claim looks up the next row of a key only after the position has moved, and misses none", async () => {
  const { executor, close } = await openSqlite(":memory:");
  const { elapsed } = systemClock;
  Object.assign(systemClock, { elapsed: () => 0 });
  let lookUps = 0;
  const store = STORE_FACTORIES.sqlite({
    ...executor,
    query(sql: string, values: []) {
      lookUps += Number(sql.includes("next_id"));
      return executor.query(sql, values);
    },
  });
  const claim = async (published: string[]) =>
    (await store.markAndClaim(published, BATCH, 60_000, true)).records.map(({ id }) => id);
  try {
    await store.migrate();
    await insertRows(executor, store.table, BACKLOG, `n % ${BATCH}`);
    let ids = await claim([]);
    assert.equal(lookUps, 0);
    // Every key is in flight, so the position passes their next rows.
    assert.deepEqual(await claim([]), []);
    for (const first of [11, 21]) {
      ids = await claim(ids);
      assert.deepEqual(ids, Array.from({ length: BATCH }, (_, n) => String(first + n)));
      assert.deepEqual(await claim([]), []);
    }
  } finally {
    Object.assign(systemClock, { elapsed });
    await close();
  }
});

/** SQLite reads the table by id, by the index of the pending rows, or by the index of the keys. */
async function assertPlan(db: SqlRunner, table: string, sql: string): Promise<void> {
  const steps = (await db.query(`EXPLAIN QUERY PLAN ${sql}`)).map((row) => String(row["detail"]));
  for (
    const step of steps.filter((step) =>
      new RegExp(`^\\w+ (${table}|o|same_key) `).test(`${step} `)
    )
  ) {
    assert.match(
      step,
      /^SEARCH .*(\(rowid=\?\)|_due \(id[>=]\?|_order \(queue=\? AND message_key=\?)/,
    );
  }
  assert.ok(steps.some((step) => step.includes(table)), sql);
}
