/**
 * The public functions that create a companion in a SQL database, and the DDL for its tables.
 *
 * The companion's queries use `SKIP LOCKED`, which needs at least MySQL 8 or MariaDB 10.6.
 *
 * @module
 */

import { checkTableName, type SqlDialect, type SqlExecutor } from "../../internal/sql/executor.ts";
import { checkStoreTable, type TableName } from "../../internal/sql/store_table.ts";
import {
  checkOptions,
  flag,
  oneOf,
  type OptionCheck,
  refuseOption,
  text,
} from "../../internal/util/option_checks.ts";
import type { Companion } from "../../runtime/api/options.ts";
import { type CompanionOptions, defineCompanion } from "./companion.ts";
import { isPermissionError } from "./sql/sql_faults.ts";
import { SqlCompanionStore } from "./sql/sql_store.ts";
import {
  createTables,
  mainStatements,
  MAX_TABLE_PREFIX_LENGTH,
  ratesStatements,
} from "./sql/sql_tables.ts";

/** The location of a companion's tables. */
export interface SqlCompanionTables {
  /**
   * The name prefix of the six tables, at most 50 characters. For example, the timers are in
   * `<table>_timers`.
   *
   * @default {"babelqueue_companion"}
   */
  readonly table?: string;
  /**
   * The schema of the tables: a database on MySQL, an attached database on SQLite. It must exist.
   *
   * @default {the connection's}
   */
  readonly schema?: string;
}

/** Options of {@linkcode sqlCompanion}. */
export interface SqlCompanionOptions extends CompanionOptions, SqlCompanionTables {
  /**
   * Whether to create missing tables on first use. If false, create them yourself with `migrate()`
   * or {@linkcode sqlCompanionDdl}.
   *
   * @default {true}
   */
  readonly migrate?: boolean;
}

/** A companion that keeps its data in a SQL database. */
export interface SqlCompanion extends Companion {
  /**
   * Creates any missing tables and indexes. Several processes may run it concurrently. For a user
   * who may not create tables, it skips `<table>_rates`, which only shared rate limits need.
   */
  migrate(): Promise<void>;
}

const DEFAULT_TABLE_PREFIX = "babelqueue_companion";

const TABLE_CHECKS: Record<keyof SqlCompanionTables, OptionCheck> = {
  table: (name, value) => {
    checkTableName(value);
    if (value.length > MAX_TABLE_PREFIX_LENGTH) {
      refuseOption(name, value, `a name of at most ${MAX_TABLE_PREFIX_LENGTH} characters`);
    }
  },
  schema: (_name, value) => checkTableName(value),
};

/**
 * Creates a companion in PostgreSQL, MySQL, MariaDB or SQLite. It writes in its own transactions,
 * and never closes the database client.
 *
 * @param executor Runs statements on the database.
 * @param options The location of the tables, and the name of this process.
 * @returns The value for the option `companion`.
 * @throws {BabelQueueError} `invalid_option` if `executor` is not an executor, or an option is
 *   invalid.
 *
 * @example Timers in SQLite
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import { sqlCompanion } from "@bq/core/companion";
 * import { sqliteExecutor } from "@bq/core/sql";
 * import { DatabaseSync } from "node:sqlite";
 *
 * const companion = sqlCompanion(sqliteExecutor(new DatabaseSync(":memory:")));
 * const bq = new BabelQueue(memory(), { companion });
 * await bq.publish("urn:babel:orders:remind", { order_id: 1042 }, { delayMs: 86_400_000, cancelable: true });
 * await bq.close();
 * ```
 */
export function sqlCompanion(
  executor: SqlExecutor,
  options: SqlCompanionOptions = {},
): SqlCompanion {
  const checks = { ...TABLE_CHECKS, name: text, migrate: flag };
  const { name, migrate = true, ...tables } = checkOptions(options, checks);
  const baseName = checkStoreTable(executor, tables, DEFAULT_TABLE_PREFIX);
  const store = new SqlCompanionStore(executor, baseName, migrate);
  return {
    ...defineCompanion(store, name === undefined ? {} : { name }),
    async migrate(): Promise<void> {
      await createTables(executor, baseName, mainStatements(executor.dialect, baseName));
      try {
        await createTables(executor, baseName, ratesStatements(executor.dialect, baseName));
      } catch (error) {
        if (!isPermissionError(error)) throw error;
      }
    },
  };
}

/**
 * Returns the statements that create the tables of {@linkcode sqlCompanion}, for a migration tool.
 *
 * @param dialect The SQL dialect.
 * @param options The location of the tables.
 * @returns The statements in order, without semicolons.
 * @throws {BabelQueueError} `invalid_option` for an unknown dialect or an invalid option.
 */
export function sqlCompanionDdl(dialect: SqlDialect, options: SqlCompanionTables = {}): string[] {
  oneOf("postgres", "mysql", "sqlite")("dialect", dialect);
  const { table = DEFAULT_TABLE_PREFIX, schema } = checkOptions(options, TABLE_CHECKS);
  const baseName: TableName = { table, schema };
  const statements = [...mainStatements(dialect, baseName), ...ratesStatements(dialect, baseName)];
  return statements.map(({ sql }) => sql);
}
