/**
 * Retries the SQL stores' work after a _conflict_: a serialization failure or a deadlock. The
 * database is healthy in that case and has rolled back the losing side, so it is safe to retry.
 *
 * @module
 */

import { systemClock, systemRandom } from "../../core/clock.ts";
import { BabelQueueError } from "../../core/errors.ts";
import { orUndefined } from "../../core/thrown.ts";
import { callAsPromise } from "../util/timeouts.ts";
import { sqlCodeOf } from "../util/sql_errors.ts";
import type { SqlRunner } from "./executor.ts";
import { rethrowAfter, warnIfReadOnly } from "./failover.ts";

const CONFLICT_CODES: ReadonlySet<unknown> = new Set([
  "40001", // The SQLSTATE of a serialization failure
  "40P01", // PostgreSQL's SQLSTATE for a deadlock
  "ER_LOCK_DEADLOCK",
  "ER_CHECKREAD", // MySQL and MariaDB: the row has changed since it was last read
  "P2034", // Prisma's code for a write conflict or a deadlock
]);

/** The SQLSTATE with which PostgreSQL rejects statements in a transaction that has failed. */
export const IN_FAILED_TRANSACTION = "25P02";

/** Maximum number of tries for one statement or transaction. */
const MAX_TRIES = 50;
/** Maximum pause between tries. Pauses are random, so that the same work does not collide again. */
const MAX_PAUSE_MS = 50;

/** Returns true if a statement failed because of a conflict, in which case it changed nothing. */
export function isConflict(error: unknown): boolean {
  // This library's own errors already determine how they are handled, whatever their cause was.
  if (error instanceof BabelQueueError) return false;
  return listPossibleCodes(error).some((code) => CONFLICT_CODES.has(code));
}

/** Lists the values that may be the database's error code. Clients keep it in different places. */
export function listPossibleCodes(error: unknown): unknown[] {
  // Drizzle keeps the database's error in `cause`, and Sequelize in `original`.
  const wrappedError = orUndefined(() => Object(error).cause ?? Object(error).original);
  return [sqlCodeOf(error), sqlCodeOf(wrappedError), orUndefined(() => readPrismaSqlState(error))];
}

/**
 * Returns the SQLSTATE of a Prisma error. Prisma reports a conflict as `P2034` only for the queries
 * of a model. A failed raw statement always has the code `P2010`, with the database's error in
 * `meta`. A failed commit throws the error of Prisma's driver adapter, which has no `code`.
 */
function readPrismaSqlState(error: unknown): unknown {
  const { code, meta, cause } = Object(error);
  if (code !== "P2010") return cause?.originalCode;
  // Without a driver adapter, Prisma's own engine puts the SQLSTATE in `meta.code`.
  return meta?.driverAdapterError?.cause?.originalCode ?? meta?.code;
}

/**
 * Runs a statement or a whole transaction, and retries it after a conflict. The first retry is
 * immediate, and later retries back off.
 */
export async function retryOnConflict<T>(run: () => Promise<T>): Promise<T> {
  for (let tries = 1;; tries++) {
    try {
      return await run();
    } catch (error) {
      if (tries === MAX_TRIES || !isConflict(error)) throw error;
    }
    if (tries > 1) await systemClock.sleep(systemRandom() * Math.min(2 ** tries, MAX_PAUSE_MS));
  }
}

/**
 * Retries a single statement after a conflict.
 *
 * If the statement is part of the caller's transaction, the conflict has aborted that transaction,
 * and PostgreSQL rejects the retry. The original conflict is thrown instead of that rejection, so
 * that the caller knows to retry the whole transaction.
 */
async function retryStatement<T>(run: () => Promise<T>): Promise<T> {
  let lastConflict: unknown;
  const tryOnce = (): Promise<T> =>
    callAsPromise(run).catch((error) => {
      if (isConflict(error)) lastConflict = error;
      throw error;
    });
  try {
    return await retryOnConflict(tryOnce);
  } catch (error) {
    throw listPossibleCodes(error).includes(IN_FAILED_TRANSACTION) ? lastConflict ?? error : error;
  }
}

/**
 * Wraps a runner so that it retries each statement after a conflict, and warns if the database is
 * read-only.
 *
 * On MySQL, `db` must be in autocommit mode. A deadlock there ends the transaction, so the retried
 * statement would be committed on its own.
 */
export function withConflictRetries(db: SqlRunner): SqlRunner {
  const warnAndRethrow = rethrowAfter((error) => warnIfReadOnly(db, error));
  return {
    dialect: db.dialect,
    query: (sql, values) => retryStatement(() => db.query(sql, values)).catch(warnAndRethrow),
    execute: (sql, values) => retryStatement(() => db.execute(sql, values)).catch(warnAndRethrow),
  };
}
