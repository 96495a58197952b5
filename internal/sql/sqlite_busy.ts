/**
 * Waits for the lock on an SQLite file without blocking the event loop. SQLite's own wait sleeps in
 * the calling thread, so if this process held the lock on another connection, that transaction
 * could not finish until `busy_timeout` expired.
 *
 * @module
 */

import { systemClock } from "../../core/clock.ts";
import { messageOf, orUndefined } from "../../core/thrown.ts";
import { refuseClient } from "./executor.ts";
import { statementOf } from "./sqlite_statements.ts";

interface Connection {
  prepare(sql: string): { all(): unknown[]; run(): unknown };
}

const MAX_RETRY_PAUSE_MS = 20;

/**
 * Runs a statement, retrying for up to the connection's `busy_timeout` while another connection
 * holds the lock. The first attempt is synchronous.
 *
 * @param isCommit True for a COMMIT, the only statement in a transaction that is safe to retry
 *   after a pause.
 */
export async function whenUnlocked<T>(
  database: Connection,
  run: () => T,
  isCommit: boolean = false,
): Promise<T> {
  const pragmaRows = statementOf(database, "PRAGMA busy_timeout")?.all?.();
  if (!Array.isArray(pragmaRows)) {
    refuseClient("synchronous SQLite database", "pass a DatabaseSync or a Database");
  }
  const busyTimeoutMs = Number(Object.values(pragmaRows[0] ?? {})[0]);
  if (!(busyTimeoutMs > 0)) return run();
  const deadlineMs = systemClock.elapsed() + busyTimeoutMs;
  for (let pauseMs = 1;; pauseMs = Math.min(2 * pauseMs, MAX_RETRY_PAUSE_MS)) {
    try {
      return runWithoutBusyTimeout(database, busyTimeoutMs, run);
    } catch (error) {
      if (!isLockError(error) || systemClock.elapsed() >= deadlineMs) throw error;
    }
    // The caller's transaction might end during a pause, and the statement would then run outside
    // it. So let SQLite do the waiting, although that blocks.
    if (!isCommit && inTransaction(database)) return runWithLockAdvice(run);
    await systemClock.sleep(pauseMs);
  }
}

/**
 * Runs a statement, and adds advice to a lock error, because SQLite does not wait for the lock
 * in a transaction that has already read. It rethrows the driver's error, whose code callers test.
 */
function runWithLockAdvice<T>(run: () => T): T {
  try {
    return run();
  } catch (error) {
    if (error instanceof Error && isLockError(error)) {
      error.message +=
        "; another connection is also writing, so start the transaction with BEGIN IMMEDIATE";
    }
    throw error;
  }
}

function isLockError(error: unknown): boolean {
  return /database is locked/.test(messageOf(error));
}

function runWithoutBusyTimeout<T>(database: Connection, restoreMs: number, run: () => T): T {
  statementOf(database, "PRAGMA busy_timeout = 0").all();
  try {
    return run();
  } finally {
    statementOf(database, `PRAGMA busy_timeout = ${restoreMs}`).all();
  }
}

/**
 * Returns true if a transaction is open. Not every client exposes that, so this tries a BEGIN,
 * which fails inside a transaction, and commits it if it succeeds.
 */
export function inTransaction(database: Connection): boolean {
  if (orUndefined(() => statementOf(database, "BEGIN").run()) === undefined) return true;
  statementOf(database, "COMMIT").run();
  return false;
}
