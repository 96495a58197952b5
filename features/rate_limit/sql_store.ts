/**
 * The rate limit store for PostgreSQL, MySQL, MariaDB and SQLite. `window_table.ts` does the
 * counting.
 *
 * @module
 */

import type { RateLimitStore } from "../../runtime/api/rate_limit_store.ts";
import { runMigration, type SqlExecutor } from "../../internal/sql/executor.ts";
import { rethrowAfter, warnIfReadOnly } from "../../internal/sql/failover.ts";
import { adviseMigration } from "../../internal/sql/missing_table.ts";
import { checkStoreTable } from "../../internal/sql/store_table.ts";
import { migrationStatements } from "./sql_text.ts";
import { createStore } from "./step.ts";
import { WindowTable } from "./window_table.ts";

/** Options of {@linkcode sqlRateLimitStore}. */
export interface SqlRateLimitStoreOptions {
  /**
   * The table. Workers share a limit when they have the same table.
   *
   * @default {"babelqueue_rate_limits"}
   */
  readonly table?: string;
  /**
   * The schema of the table: a database on MySQL, an attached database on SQLite. It must exist.
   *
   * @default {the connection's}
   */
  readonly schema?: string;
}

/** A rate limit store in a SQL database. */
export interface SqlRateLimitStore extends Required<RateLimitStore> {
  /**
   * Creates the table and its index if they are missing. Run it when you deploy, or at every start:
   * if they exist, it only reads.
   */
  migrate(): Promise<void>;
  /**
   * Deletes the expired rows of all limits. The store also purges automatically as it adds rows.
   *
   * @returns The number of deleted rows.
   */
  purge(): Promise<number>;
}

const DEFAULT_TABLE = "babelqueue_rate_limits";

/**
 * Counts message starts for rate limits in a table, by the database's clock. Each limit's name has
 * one row. No transaction stays open between statements, so a stalled process blocks no others.
 *
 * @param executor The database.
 * @param options The table and its schema.
 * @returns The store.
 * @throws {BabelQueueError} `invalid_option` for an invalid executor or option.
 *
 * @example A limit in PostgreSQL
 * ```ts ignore
 * import postgres from "postgres";
 * import { sqlRateLimitStore } from "@bq/core/rate-limit";
 * import { postgresExecutor } from "@bq/core/sql";
 *
 * const store = sqlRateLimitStore(postgresExecutor(postgres("postgres://app@db/shop")));
 * await store.migrate();
 * await bq.run({ rateLimit: { max: 100, perMs: 1_000, store } });
 * ```
 */
export function sqlRateLimitStore(
  executor: SqlExecutor,
  options: SqlRateLimitStoreOptions = {},
): SqlRateLimitStore {
  const tableName = checkStoreTable(executor, options, DEFAULT_TABLE);
  const table = new WindowTable(executor.dialect, tableName);
  const adviseAndRethrow = rethrowAfter((error) => {
    warnIfReadOnly(executor, error);
    adviseMigration(error, { table: tableName.table, call: "migrate() on the rate limit store" });
  });
  return {
    ...createStore((step, signal) => table.apply(executor, step, signal).catch(adviseAndRethrow)),
    migrate: () =>
      runMigration(async () => {
        for (const sql of await migrationStatements(executor, tableName)) {
          await executor.execute(sql);
        }
      }),
    purge: () => table.purge(executor).catch(adviseAndRethrow),
  };
}
