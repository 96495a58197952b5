/**
 * Tests the idle timeout of a handler's transaction on PostgreSQL
 * (`features/idempotency/bounded_transaction.ts`).
 *
 * The server aborts a transaction that is idle for longer than the lease, so the worker sends a
 * _heartbeat_ statement three times per lease. If the operator has set a timeout of up to 30
 * minutes, the worker sets none of its own.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { pipeline } from "node:stream/promises";
import { systemClock } from "@bq/core/codec";
import { postgresExecutor } from "@bq/core/sql";
import { postgresRunner } from "../../../internal/sql/postgres.ts";
import postgres from "postgres";
import { boundedTransaction } from "../../../features/idempotency/bounded_transaction.ts";
import { clientsOfFile, tableName } from "../../fixtures/databases.ts";
import { test } from "../../fixtures/harness.ts";

const server = (await clientsOfFile()).find(({ name }) => name === "postgres")!;
const options = { ignore: server.ignore, sanitize: false };
const NEVER_ABORTED = new AbortController().signal;
/** Equals `MIN_IDLE_MS`, the shortest idle timeout that the worker sets. */
const LEASE_MS = 10_000;
const outlastLease = (): Promise<void> => systemClock.sleep(LEASE_MS + 1_000);

/** Work that is slow enough for a heartbeat to become due. Each key says when that happens. */
const SLOW_WORK: Record<string, (tx: postgres.TransactionSql) => Promise<unknown>> = {
  "during a COPY FROM": (tx) => copyIn(tx, outlastLease),
  "during a COPY FROM in a savepoint": (tx) => tx.savepoint((inner) => copyIn(inner, outlastLease)),
  "after a COPY FROM": (tx) => copyIn(tx, () => {}).then(outlastLease),
  async "during a COPY TO"(tx) {
    const rows = await tx`COPY (SELECT generate_series(1, 40000)) TO STDOUT`.readable();
    await outlastLease();
    await rows.toArray();
  },
  async "in a cursor"(tx) {
    for await (const [row] of tx`SELECT generate_series(1, 3) AS n`.cursor()) {
      if (row!.n === 1) await outlastLease();
    }
  },
  "before a savepoint fails": (tx) =>
    assert.rejects(
      tx.savepoint((inner) =>
        inner.unsafe("DO $$ BEGIN PERFORM pg_sleep(5); RAISE 'skipped'; END $$")
      ),
      /skipped/,
    ),
  "in a failed savepoint": (tx) =>
    assert.rejects(tx.savepoint((inner) => inner`SELECT 1 / 0`.finally(outlastLease)), /by zero/),
  "before it sets its isolation": (tx) =>
    outlastLease().then(() => tx`SET TRANSACTION ISOLATION LEVEL REPEATABLE READ`),
};

/** Runs a COPY FROM, and keeps it open until `meanwhile` has finished. */
async function copyIn(tx: postgres.TransactionSql, meanwhile: () => unknown): Promise<void> {
  await tx`CREATE TEMPORARY TABLE imports (n int) ON COMMIT DROP`;
  await pipeline(async function* () {
    yield "1\n";
    await meanwhile();
  }, await tx`COPY imports FROM STDIN`.writable());
}

test("a slow transaction commits, whatever it is doing when a heartbeat is due", async () => {
  const sql = postgres(server.url!());
  const table = tableName();
  try {
    await sql.unsafe(`CREATE TABLE ${table} (way text)`);
    const failures: Record<string, string> = {};
    await Promise.all(
      Object.entries(SLOW_WORK).map(([situation, work]) =>
        boundedTransaction(postgresExecutor(sql), LEASE_MS, NEVER_ABORTED, async (tx) => {
          await work(tx.client);
          await tx.execute(`INSERT INTO ${table} VALUES (?)`, [situation]);
        }).catch((error) => {
          failures[situation] = error.message;
        })
      ),
    );
    const { count } = await sql.unsafe(`SELECT way FROM ${table}`);
    assert.deepEqual(failures, {});
    assert.equal(count, Object.keys(SLOW_WORK).length);
  } finally {
    await sql.end();
  }
}, options);

test(
  "an operator's idle timeout of up to 30 minutes is respected, even without access to pg_settings",
  async () => {
    const sql = postgres(server.url!(), { max: 1 });
    const role = tableName();
    // The timeout that applies under each setting. "own" means the operator's own timeout.
    const expectedTimeouts = {
      "0": LEASE_MS,
      "90500ms": "own",
      "90s": "own",
      "30min": "own",
      "31min": LEASE_MS,
      "1h": LEASE_MS,
    };
    const timeouts: Record<string, unknown> = {};
    try {
      // This transaction is never committed, so other tests keep their grants.
      await sql.unsafe(
        `BEGIN; CREATE ROLE ${role}; REVOKE ALL ON pg_settings FROM PUBLIC; SET ROLE ${role}`,
      );
      for (const setting of Object.keys(expectedTimeouts)) {
        await sql.unsafe(`SET idle_in_transaction_session_timeout = '${setting}'`);
        const runner = postgresRunner(sql);
        await boundedTransaction(
          {
            ...runner,
            transaction(work, transactionOptions) {
              timeouts[setting] = transactionOptions?.idleTimeoutMs ?? "own";
              return work({ ...runner, client: undefined });
            },
          },
          LEASE_MS,
          NEVER_ABORTED,
          async () => {},
        );
      }
      assert.deepEqual(timeouts, expectedTimeouts);
    } finally {
      await sql.end();
    }
  },
  options,
);
