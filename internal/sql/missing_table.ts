/**
 * Adds advice to call `migrate()` to the error that a SQL store gets if its table does not exist.
 *
 * The advice is added to the database client's own error. A new error that wrapped it would break
 * callers that test its class or its `code`.
 *
 * @module
 */

import { messageOf, orUndefined } from "../../core/thrown.ts";
import { isMissingTable, UNDEFINED_TABLE } from "../util/sql_errors.ts";
import { callAsPromise } from "../util/timeouts.ts";
import { listPossibleCodes } from "./conflicts.ts";
import type { SqlRunner } from "./executor.ts";
import { rethrowAfter } from "./failover.ts";

export interface MigrationAdvice {
  /** The table's name without its schema, or the prefix that a store's tables share. */
  readonly table: string;
  /** Completes the phrase "call …", for example `migrate() on the outbox store`. */
  readonly call: string;
}

/** The end of a message, or the start of the query parameters that Drizzle appends to it. */
const ADVICE_POSITION = /\nparams: |$/;

/** If `error` reports that the store's table is missing, adds advice to its message and stack. */
export function adviseMigration(error: unknown, { table, call }: MigrationAdvice): void {
  // An error that cannot be read or changed is left as it is.
  orUndefined(() => {
    if (!(error instanceof Error) || !reportsMissingTable(error, table)) return;
    // The table is also missing if the client is connected to the wrong database.
    const advice = `; if this is the right database, call ${call} to create the missing table`;
    const { message, stack } = error;
    // A client may reject several statements with the same error object.
    if (message.includes(advice)) return;
    error.message = message.replace(ADVICE_POSITION, (rest) => advice + rest);
    // Assignment is not enough, because the `postgres` package makes `stack` read-only.
    const value = stack?.replace(message, () => error.message);
    Object.defineProperty(error, "stack", { value, writable: true });
  });
}

export function withMigrationAdvice(db: SqlRunner, advice: MigrationAdvice): SqlRunner {
  const adviseAndRethrow = rethrowAfter((error) => adviseMigration(error, advice));
  return {
    dialect: db.dialect,
    query: (sql, values) => callAsPromise(() => db.query(sql, values)).catch(adviseAndRethrow),
    execute: (sql, values) => callAsPromise(() => db.execute(sql, values)).catch(adviseAndRethrow),
  };
}

function reportsMissingTable(error: Error, table: string): boolean {
  // Drizzle keeps the database's error in `cause`, and Sequelize in `original`.
  const driverError: unknown = error.cause ?? Object(error).original ?? error;
  const isMissing = isMissingTable(driverError) ||
    listPossibleCodes(error).includes(UNDEFINED_TABLE);
  // A trigger can fail on some other table, which `migrate()` would not create.
  return isMissing && messageOf(driverError).toLowerCase().includes(table.toLowerCase());
}
