/**
 * Counts shared rate limits in the companion's table `<table>_rates`.
 *
 * Only a shared rate limit needs that table, so its first call creates it. A companion from an
 * older release therefore works without it, also for a user who may not create tables.
 *
 * @module
 */

import { ConnectionError } from "../../../core/errors.ts";
import { messageOf } from "../../../core/thrown.ts";
import type { SqlDialect, SqlRunner } from "../../../internal/sql/executor.ts";
import type { TableName } from "../../../internal/sql/store_table.ts";
import type { ApplyStep } from "../../rate_limit/step.ts";
import { WindowTable } from "../../rate_limit/window_table.ts";
import type { SqlCalls } from "./sql_calls.ts";
import { isPermissionError } from "./sql_faults.ts";
import { ratesTableName } from "./sql_tables.ts";

/** Creates the step of the rate limit store. `base.table` is the prefix of the tables. */
export function stepInTable(
  calls: SqlCalls,
  dialect: SqlDialect,
  base: TableName,
): ApplyStep<AbortSignal> {
  const tableName = ratesTableName(base);
  const table = new WindowTable(dialect, tableName);
  return async (step, signal) => {
    const runner: SqlRunner = {
      dialect,
      query: (sql, values) => calls.read(signal, (db) => db.query(sql, values)),
      execute: (sql, values) => calls.write(signal, (tx) => tx.execute(sql, values)),
    };
    try {
      return await table.apply(runner, step, signal);
    } catch (cause) {
      if (!isPermissionError(cause)) throw cause;
      throw new ConnectionError(
        `Cannot use the table '${tableName.table}': ${messageOf(cause)}; call migrate() on the ` +
          "companion as a user who may create tables, and grant this user SELECT, INSERT, UPDATE " +
          "and DELETE on that table",
        { cause },
      );
    }
  };
}
