/**
 * Tests that the cost of a claim does not grow with the backlog (`outbox/sweep.ts`,
 * `outbox/claims.ts`).
 *
 * A _claim_ leases a batch of rows, at most one per key. It searches from a _cursor_, which moves
 * past blocked rows. A row's _successor_ is the next row with its key. SQLite does not count the
 * rows that it reads, so its query plans are checked instead.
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

const BACKLOG_ROWS = 10_000;
const BATCH_SIZE = 10;
const CLAIMS = 15;
/** A budget for the average claim. A scan of the whole backlog would far exceed it. */
const MAX_READS_PER_CLAIM = 2_500;

interface Backlog {
  readonly what: string;
  /** The number of rows that the average claim must return. */
  readonly rowsPerClaim: number;
  /** Groups of rows, oldest first. `key` and `status` are SQL, in which `n` is the row's number. */
  readonly groups: readonly { count: number; key: string; status?: string }[];
}

const BACKLOGS: readonly Backlog[] = [
  { what: "no keys", rowsPerClaim: BATCH_SIZE, groups: [{ count: BACKLOG_ROWS, key: "NULL" }] },
  {
    what: "a key for each row",
    rowsPerClaim: BATCH_SIZE,
    groups: [{ count: BACKLOG_ROWS, key: "n" }],
  },
  { what: "one key", rowsPerClaim: 1, groups: [{ count: BACKLOG_ROWS, key: "'hot'" }] },
  {
    what: "three keys, one after the other",
    rowsPerClaim: 3,
    groups: [
      { count: 4_000, key: "'a'" },
      { count: 4_000, key: "'b'" },
      { count: 2_000, key: "'c'" },
    ],
  },
  {
    what: "many rows that a parked row blocks",
    rowsPerClaim: BATCH_SIZE,
    groups: [
      { count: 1, key: "'x'", status: "'parked'" },
      { count: BACKLOG_ROWS, key: "'x'" },
      { count: 900, key: "n" },
    ],
  },
  {
    what: "one key whose published rows are kept",
    rowsPerClaim: 1,
    groups: [
      { count: BACKLOG_ROWS, key: "'hot'", status: "'published'" },
      { count: 900, key: "'hot'" },
    ],
  },
];

for (const { name, ignore, open } of await clientsOfFile()) {
  // The `postgres` client runs the same statements as `pg`, and also uses prepared statements.
  if (name === "pg") continue;
  for (const { what, rowsPerClaim, groups } of BACKLOGS) {
    test(
      `outbox over ${name} reads a bounded number of rows for a backlog with ${what}`,
      async () => {
        const { executor, close } = await open();
        const { dialect } = executor;
        const table = tableName();
        const analyze = `ANALYZE ${dialect === "mysql" ? "TABLE " : ""}${table}`;
        const { elapsed } = systemClock;
        // Freeze the clock, because a store rereads blocked rows as time passes.
        Object.assign(systemClock, { elapsed: () => 0 });
        let db: SqlRunner = executor;
        const statements: string[] = [];
        const store = STORE_FACTORIES[dialect]({
          dialect,
          query(sql: string, values: []) {
            statements.push(sql);
            return db.query(sql, values);
          },
          execute(sql: string, values: []) {
            statements.push(sql);
            return db.execute(sql, values);
          },
        }, { table });
        let ids: string[] = [];
        /** Claims and marks as a relay does, and counts the rows claimed and the rows read. */
        const runClaims = async (claims: number) => {
          const total = { rows: 0, reads: 0 };
          statements.length = 0;
          for (let claim = 0; claim < claims; claim++) {
            // The transaction keeps the claim on the connection whose counters are read.
            await executor.transaction(async (tx) => {
              db = tx;
              const before = await countRowsRead(tx, table);
              const { records } = await store.markAndClaim(ids, BATCH_SIZE, 60_000, true);
              ids = records.map(({ id }) => id);
              total.reads += await countRowsRead(tx, table) - before;
            });
            total.rows += ids.length;
          }
          return total;
        };
        try {
          await store.migrate();
          // The planner gathers its "old" statistics while the table is almost empty.
          await insertRows(executor, table, 10, "'quiet'");
          await executor.query(analyze);
          assert.equal((await runClaims(12)).rows, 10);

          for (const { count, key, status } of groups) {
            await insertRows(executor, table, count, key, status);
          }
          // These claims are not measured, because they must move the cursor past blocked rows.
          await runClaims(CLAIMS);
          for (const statistics of ["old", "new"]) {
            if (statistics === "new") await executor.query(analyze);
            const total = await runClaims(CLAIMS);
            const phase = `with ${statistics} statistics`;
            assert.equal(total.rows, CLAIMS * rowsPerClaim, `claimed ${total.rows} rows ${phase}`);
            const readsPerClaim = total.reads / CLAIMS;
            assert.ok(
              readsPerClaim < MAX_READS_PER_CLAIM,
              `${readsPerClaim} reads per claim ${phase}`,
            );
            // Five statements per claim is a budget.
            assert.ok(statements.length <= 5 * CLAIMS, `${statements.length} statements ${phase}`);
            if (dialect === "sqlite") {
              for (const sql of statements) await assertUsesIndexes(executor, table, sql);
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

test("a claim looks up successors only after the cursor has moved, and misses none", async () => {
  const { executor, close } = await openSqlite(":memory:");
  const { elapsed } = systemClock;
  Object.assign(systemClock, { elapsed: () => 0 });
  let successorLookups = 0;
  const store = STORE_FACTORIES.sqlite({
    ...executor,
    query(sql: string, values: []) {
      if (sql.includes("next_id")) successorLookups++;
      return executor.query(sql, values);
    },
  });
  const claim = async (published: string[]) =>
    (await store.markAndClaim(published, BATCH_SIZE, 60_000, true)).records.map(({ id }) => id);
  try {
    await store.migrate();
    await insertRows(executor, store.table, BACKLOG_ROWS, `n % ${BATCH_SIZE}`);
    let ids = await claim([]);
    assert.equal(successorLookups, 0);

    // All ten keys are in flight, so this claim moves the cursor past their successors.
    assert.deepEqual(await claim([]), []);

    // Marking each batch still frees the next ten rows.
    for (const firstId of [11, 21]) {
      ids = await claim(ids);
      assert.deepEqual(ids, Array.from({ length: BATCH_SIZE }, (_, n) => String(firstId + n)));
      assert.deepEqual(await claim([]), []);
    }
  } finally {
    Object.assign(systemClock, { elapsed });
    await close();
  }
});

/** Asserts that SQLite reads the table only by id, by the `_due` index or by the `_order` index. */
async function assertUsesIndexes(db: SqlRunner, table: string, sql: string): Promise<void> {
  const steps = (await db.query(`EXPLAIN QUERY PLAN ${sql}`)).map((row) => String(row["detail"]));
  // `o` and `same_key` are the table's aliases in the claim statements.
  const readsTable = new RegExp(`^\\w+ (${table}|o|same_key) `);
  for (const step of steps.filter((step) => readsTable.test(`${step} `))) {
    assert.match(
      step,
      /^SEARCH .*(\(rowid=\?\)|_due \(id[>=]\?|_order \(queue=\? AND message_key=\?)/,
    );
  }
  assert.ok(
    steps.some((step) => step.includes(table)),
    `the plan of ${sql} omits the table: ${steps}`,
  );
}
