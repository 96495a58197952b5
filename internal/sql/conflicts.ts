/**
 * Conflicts between statements: serialization failures and deadlocks. The database is healthy, and has undone the
 * loser's work, so that work runs again.
 *
 * @module
 */

import { systemClock, systemRandom } from "../../core/clock.ts";
import { BabelQueueError } from "../../core/errors.ts";
import { orUndefined } from "../../core/thrown.ts";
import { promiseOf } from "../util/time_outs.ts";
import { sqlCodeOf } from "../util/sql_errors.ts";
import type { SqlRunner } from "./executor.ts";
import { passingOn, warnIfReadOnly } from "./failover.ts";

const CONFLICTS: ReadonlySet<unknown> = new Set([
  "40001",
  "40P01",
  "ER_LOCK_DEADLOCK",
  "ER_CHECKREAD",
  "P2034", // Prisma's code for a write conflict or a deadlock
]);

/** PostgreSQL's refusal of a statement in a transaction that has failed. */
export const IN_FAILED_TRANSACTION = "25P02";

/** Most tries of one statement or transaction. */
const MAX_TRIES = 50;
/** Longest pause between two tries, in milliseconds. Its length is random, so that the rivals do not meet again. */
const MAX_PAUSE_MS = 50;

/** True when a statement failed because it met another one. It has then changed nothing. */
export function isConflict(error: unknown): boolean {
  // An error of this library says by itself what to do, whatever its cause.
  if (error instanceof BabelQueueError) return false;
  return codesOf(error).some((code) => CONFLICTS.has(code));
}

function codesOf(error: unknown): unknown[] {
  // Drizzle keeps the error of the database in `cause`, and Sequelize in `original`.
  const inner = orUndefined(() => Object(error).cause ?? Object(error).original);
  return [sqlCodeOf(error), sqlCodeOf(inner), orUndefined(() => sqlStateOfPrismaError(error))];
}

/**
 * Prisma uses `P2034` only for the queries of a model. A failed raw statement always has the code
 * `P2010`, with the database's error in `meta`. A failed commit throws the error of Prisma's driver
 * adapter, which has no `code`.
 */
function sqlStateOfPrismaError(error: unknown): unknown {
  const { code, meta, cause } = Object(error);
  if (code !== "P2010") return cause?.originalCode;
  // Without a driver adapter, Prisma's own engine puts the SQLSTATE in `meta.code`.
  return meta?.driverAdapterError?.cause?.originalCode ?? meta?.code;
}

/** Runs a statement or a whole transaction again when the database says that it met another one. */
export async function againAfterConflict<T>(run: () => Promise<T>): Promise<T> {
  for (let tries = 1;; tries++) {
    try {
      return await run();
    } catch (error) {
      if (tries === MAX_TRIES || !isConflict(error)) throw error;
    }
    if (tries > 1) await systemClock.sleep(systemRandom() * Math.min(2 ** tries, MAX_PAUSE_MS));
  }
}

/** In the caller's open transaction a repeat is refused. The caller then needs the conflict, to repeat the whole. */
async function repeatStatement<T>(run: () => Promise<T>): Promise<T> {
  let conflict: unknown;
  const once = (): Promise<T> =>
    promiseOf(run).catch((error) => {
      if (isConflict(error)) conflict = error;
      throw error;
    });
  try {
    return await againAfterConflict(once);
  } catch (error) {
    throw codesOf(error).includes(IN_FAILED_TRANSACTION) ? conflict ?? error : error;
  }
}

/** Returns a runner that repeats each statement after a conflict. On MySQL, `db` must commit each one by itself. */
export function retryingConflicts(db: SqlRunner): SqlRunner {
  const failed = passingOn((error) => warnIfReadOnly(db, error));
  return {
    dialect: db.dialect,
    query: (sql, values) => repeatStatement(() => db.query(sql, values)).catch(failed),
    execute: (sql, values) => repeatStatement(() => db.execute(sql, values)).catch(failed),
  };
}
