/**
 * Adapts `node:sqlite` and `bun:sqlite` to the `SqlExecutor` interface that the SQL stores use.
 *
 * The executor takes the write lock when a transaction begins, and waits for it without blocking
 * the process. Any other transaction on the file must start with `BEGIN IMMEDIATE`, because every
 * store may write at any time: even an idle worker writes to a SQL companion every two seconds. Two
 * drivers in one process do not see each other's locks.
 *
 * @module
 */

import { isBytes } from "../../core/bytes.ts";
import { isPlainClient } from "../util/plain_client.ts";
import {
  refuseClient,
  registerBuiltIn,
  rollBackQuietly,
  type SqlExecutor,
  type SqlRow,
  type SqlRunner,
  type SqlValue,
} from "./executor.ts";
import { runExclusively } from "./exclusive.ts";
import { inTransaction, whenUnlocked } from "./sqlite_busy.ts";
import { SQLITE_DATABASE, statementOf } from "./sqlite_statements.ts";
import { TransactionScope } from "./transaction_scope.ts";

/** A value that SQLite can bind. SQLite has no booleans. */
export type SqliteValue = string | number | bigint | null | Uint8Array;

/** A prepared statement. */
export interface SqliteStatement {
  /** Runs the statement and returns its rows. */
  all(...values: SqliteValue[]): unknown[];
  /** Runs the statement and returns the number of changed rows. */
  run(...values: SqliteValue[]): { readonly changes: number | bigint };
}

/** What `DatabaseSync` from `node:sqlite` and `Database` from `bun:sqlite` have in common. */
export interface SqliteDatabase {
  /** Prepares a statement. */
  prepare(sql: string): SqliteStatement;
}

/**
 * Creates an executor from a `node:sqlite` or `bun:sqlite` database. A database has one connection,
 * so while a transaction is open, all other statements from its executors wait. Work inside a
 * transaction must therefore use only that transaction.
 *
 * @param database The database. Set `PRAGMA busy_timeout` when several processes write to one
 *   file: the executor waits that long for the lock, without blocking the event loop.
 * @returns The executor. Its transactions expose the database as `client`.
 * @throws {BabelQueueError} `invalid_option` if `database` is not such a database.
 *
 * @example A store in a file
 * ```ts ignore
 * import { DatabaseSync } from "node:sqlite";
 * import { sqlStore } from "@bq/core/idempotency";
 * import { sqliteExecutor } from "@bq/core/sql";
 *
 * const store = sqlStore(sqliteExecutor(new DatabaseSync("shop.db")));
 * ```
 */
export function sqliteExecutor<Database extends SqliteDatabase>(
  database: Database,
): SqlExecutor<Database> {
  if (typeof database?.prepare !== "function") {
    refuseClient(
      "'node:sqlite' or 'bun:sqlite' database",
      "pass a DatabaseSync or a Database",
    );
  }
  const runner = sqliteRunner(database);
  return registerBuiltIn(() => isPlainClient(database, SQLITE_DATABASE), {
    dialect: "sqlite",
    query: (sql, values) => runExclusively(database, () => runner.query(sql, values)),
    execute: (sql, values) => runExclusively(database, () => runner.execute(sql, values)),
    transaction: (work, { signal } = {}) =>
      runExclusively(database, async () => {
        // After some errors, such as a full disk, SQLite rolls back on its own and would autocommit
        // later statements. So after each error, the scope checks that the transaction is open.
        const scope = new TransactionScope(signal, () => !inTransaction(database));
        // Take the write lock now. A transaction that reads first may be unable to get it later.
        await runner.execute("BEGIN IMMEDIATE");
        try {
          const result = await scope.run(runner, scope.guardClient(database), work);
          await whenUnlocked(database, () => statementOf(database, "COMMIT").run(), true);
          return result;
        } catch (error) {
          await rollBackQuietly(() => runner.execute("ROLLBACK"));
          throw error;
        }
      }),
  });
}

/**
 * Creates a runner from a database on which you have begun a transaction.
 *
 * @param database The database. You remain responsible for the commit or rollback.
 * @returns A runner whose statements join your transaction.
 */
export function sqliteRunner(database: SqliteDatabase): SqlRunner {
  const run = async <T>(
    sql: string,
    values: readonly SqlValue[],
    execute: (statement: SqliteStatement) => T,
  ): Promise<T> => {
    const runNow = (): T => execute(statementOf(database, sql, values.length));
    // `whenUnlocked` overrides `busy_timeout` around each statement, so that pragma must bypass it.
    return /^\s*PRAGMA\s+busy_timeout/i.test(sql) ? runNow() : await whenUnlocked(database, runNow);
  };
  return {
    dialect: "sqlite",
    query: (sql, values = []) =>
      run(sql, values, (statement) => statement.all(...values.map(toSqliteValue)) as SqlRow[]),
    execute: (sql, values = []) =>
      run(sql, values, (statement) => Number(statement.run(...values.map(toSqliteValue)).changes)),
  };
}

function toSqliteValue(value: SqlValue): SqliteValue {
  // Node binds an array without backing memory as NULL, so pass an empty view of a 1-byte buffer.
  if (isBytes(value) && value.length === 0) return new Uint8Array(1).subarray(0, 0);
  return typeof value === "boolean" ? Number(value) : value;
}
