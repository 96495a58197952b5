/**
 * An executor over the databases of `node:sqlite` and `bun:sqlite`.
 *
 * @module
 */

import { isBytes } from "../../core/bytes.ts";
import { type ClientKind, isPlainClient } from "../util/plain_client.ts";
import {
  builtIn,
  refuseClient,
  rollBackQuietly,
  type SqlExecutor,
  type SqlRow,
  type SqlRunner,
  type SqlValue,
} from "./executor.ts";
import { alone } from "./alone.ts";
import { inTransaction, whenUnlocked } from "./sqlite_busy.ts";
import { TransactionScope } from "./transaction_scope.ts";

const DATABASE: ClientKind = { methods: ["prepare"], signs: ["loadExtension"] };

/** The values for SQLite; it has no booleans. */
export type SqliteValue = string | number | bigint | null | Uint8Array;

/** A prepared statement. */
export interface SqliteStatement {
  /** Runs the statement and returns its rows. */
  all(...values: SqliteValue[]): unknown[];
  /** Runs the statement and returns the number of changed rows. */
  run(...values: SqliteValue[]): { readonly changes: number | bigint };
}

/** The common part of `DatabaseSync` of `node:sqlite` and `Database` of `bun:sqlite`. */
export interface SqliteDatabase {
  /** Prepares a statement. */
  prepare(sql: string): SqliteStatement;
}

/**
 * Creates an executor from a database of `node:sqlite` or `bun:sqlite`. A database has one
 * connection: while a transaction is open, every other statement of the executors of this database
 * waits for its end, so work inside a transaction must use only that transaction.
 *
 * @param database The database. Set `PRAGMA busy_timeout` when several processes write to one
 *   file: the executor waits that long for the lock, without blocking the event loop.
 * @returns The executor. Its transactions expose the database as `client`.
 * @throws {BabelQueueError} `invalid_option` for something else.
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
      "database of 'node:sqlite' or 'bun:sqlite'",
      "pass a DatabaseSync or a Database",
    );
  }
  const inside = sqliteRunner(database);
  return builtIn(() => isPlainClient(database, DATABASE), {
    dialect: "sqlite",
    query: (sql, values) => alone(database, () => inside.query(sql, values)),
    execute: (sql, values) => alone(database, () => inside.execute(sql, values)),
    transaction: (work, { signal } = {}) =>
      alone(database, async () => {
        // After some errors, such as a full disk, SQLite rolls back and commits each further statement by itself.
        const scope = new TransactionScope(signal, () => !inTransaction(database));
        // At once for writing: a transaction that first read could not become one that writes.
        await inside.execute("BEGIN IMMEDIATE");
        try {
          const result = await scope.run(inside, scope.view(database), work);
          await whenUnlocked(database, () => database.prepare("COMMIT").run(), true);
          return result;
        } catch (error) {
          await rollBackQuietly(() => inside.execute("ROLLBACK"));
          throw error;
        }
      }),
  });
}

/**
 * Creates a runner from a database on which your own code has begun a transaction.
 *
 * @param database The database.
 * @returns The runner.
 */
export function sqliteRunner(database: SqliteDatabase): SqlRunner {
  const run = async <T>(sql: string, step: (statement: SqliteStatement) => T): Promise<T> => {
    const now = (): T => step(database.prepare(sql));
    // The wait changes this setting around each statement.
    return /^\s*PRAGMA\s+busy_timeout/i.test(sql) ? now() : await whenUnlocked(database, now);
  };
  return {
    dialect: "sqlite",
    query: (sql, values = []) => run(sql, (one) => one.all(...values.map(written)) as SqlRow[]),
    execute: (sql, values = []) =>
      run(sql, (one) => Number(one.run(...values.map(written)).changes)),
  };
}

function written(value: SqlValue): SqliteValue {
  // Node binds bytes that have no memory as NULL.
  if (isBytes(value) && value.length === 0) return new Uint8Array(1).subarray(0, 0);
  return typeof value === "boolean" ? Number(value) : value;
}
