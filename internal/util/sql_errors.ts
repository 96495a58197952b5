/**
 * Classifies the errors of SQL clients. This is outside `internal/sql/` because the worker needs it
 * too, to retry soon after a database failover.
 *
 * @module
 */

import { codeOf, messageOf, orUndefined } from "../../core/thrown.ts";

const READ_ONLY_CODES: ReadonlySet<unknown> = new Set([
  "25006", // PostgreSQL's `read_only_sql_transaction`. The others are from MySQL and MariaDB.
  "ER_CANT_EXECUTE_IN_READ_ONLY_TRANSACTION",
  "ER_READ_ONLY_MODE",
]);

/** PostgreSQL's SQLSTATE for a table that does not exist. */
export const UNDEFINED_TABLE = "42P01";

const INVALID_URL = "ERR_INVALID_URL";

/** Caps the backoff after a read-only error, because the next attempt may reach the new primary. */
export const MAX_READ_ONLY_WAIT_MS = 2_000;

/**
 * Returns a database error's code. `Bun.sql` gives all server errors the same `code`, and puts the
 * SQLSTATE in `errno`.
 */
export function sqlCodeOf(error: unknown): unknown {
  const code = codeOf(error);
  return code === "ERR_POSTGRES_SERVER_ERROR" ? Object(error).errno : code;
}

export function isMissingTable(error: unknown): boolean {
  const code = sqlCodeOf(error);
  // SQLite uses one code for most errors, so its error is recognized by the message.
  return code === UNDEFINED_TABLE || code === "ER_NO_SUCH_TABLE" ||
    messageOf(error).includes("no such table");
}

/** Returns true if a statement failed because PostgreSQL, MySQL or MariaDB is read-only. */
export function isReadOnly(error: unknown): boolean {
  // Drizzle keeps the database's error in `cause`, and Sequelize in `original`.
  const driverError = orUndefined(() => Object(error).cause ?? Object(error).original);
  return hasReadOnlyCode(error) || hasReadOnlyCode(driverError);
}

function hasReadOnlyCode(error: unknown): boolean {
  const code = sqlCodeOf(error);
  if (code !== "ER_OPTION_PREVENTS_STATEMENT") return READ_ONLY_CODES.has(code);
  // MySQL also uses this code for other options, such as `--secure-file-priv`.
  return /read.only/.test(Object(error).message);
}

/**
 * Rethrows a client's error, unless it is about an invalid URL. `pg` parses its URL only when it
 * connects, and on Deno that error quotes the URL with its password, so it is replaced.
 */
export function rethrowWithoutUrl(error: unknown): never {
  // Drizzle keeps the client's error in `cause`.
  if (!isInvalidUrl(error) && !isInvalidUrl(orUndefined(() => Object(error).cause))) throw error;
  const message = "Cannot connect to the database: its URL is invalid. Percent-encode characters " +
    "such as '#', '/' and '?' in the password, for example with encodeURIComponent()";
  throw Object.assign(new TypeError(message), { code: INVALID_URL });
}

/** Deno's error has no code. An error from the server, such as a trigger's, is no `TypeError`. */
function isInvalidUrl(error: unknown): boolean {
  return codeOf(error) === INVALID_URL ||
    (error instanceof TypeError && error.message.startsWith("Invalid URL"));
}

/** Takes a connection from a `pg` pool, with the protection of {@linkcode rethrowWithoutUrl}. */
export async function connectToPool<Connection>(
  pool: { connect(): Promise<Connection> },
): Promise<Connection> {
  try {
    return await pool.connect();
  } catch (error) {
    rethrowWithoutUrl(error);
  }
}
