/**
 * Reads the errors of SQL clients. The worker needs that too, to try again soon after a failover.
 *
 * @module
 */

import { codeOf, orUndefined } from "../../core/thrown.ts";

const READ_ONLY: ReadonlySet<unknown> = new Set([
  "25006",
  "ER_CANT_EXECUTE_IN_READ_ONLY_TRANSACTION",
  "ER_READ_ONLY_MODE",
]);

/** The longest wait after a refused write, in milliseconds. The next try may reach the new primary. */
export const MAX_READ_ONLY_WAIT_MS = 2_000;

/** Returns the code of a database's error. `Bun.sql` has one `code` for all of them, and the SQLSTATE in `errno`. */
export function sqlCodeOf(error: unknown): unknown {
  const code = codeOf(error);
  return code === "ERR_POSTGRES_SERVER_ERROR" ? Object(error).errno : code;
}

/** True when PostgreSQL, MySQL or MariaDB refused a statement because it is read-only. */
export function isReadOnly(error: unknown): boolean {
  // Drizzle keeps the error of the database in `cause`, and Sequelize in `original`.
  const inner = orUndefined(() => Object(error).cause ?? Object(error).original);
  return saysReadOnly(error) || saysReadOnly(inner);
}

function saysReadOnly(error: unknown): boolean {
  const code = sqlCodeOf(error);
  if (code !== "ER_OPTION_PREVENTS_STATEMENT") return READ_ONLY.has(code);
  // MySQL has this code for other options too, such as `--secure-file-priv`.
  return /read.only/.test(Object(error).message);
}
