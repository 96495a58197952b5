/**
 * Waits for the lock of an SQLite file without blocking the event loop. SQLite itself sleeps in the calling thread,
 * so a transaction of the same process that holds the lock could not end before `busy_timeout` is over.
 *
 * @module
 */

import { systemClock } from "../../core/clock.ts";
import { messageOf, orUndefined } from "../../core/thrown.ts";
import { refuseClient } from "./executor.ts";

/** The used part of a database. */
interface Connection {
  prepare(sql: string): { all(): unknown[]; run(): unknown };
}

/** Maximum pause between two tries, in milliseconds. */
const MAX_PAUSE_MS = 20;

/**
 * Runs a statement, and tries again for the connection's `busy_timeout` while another connection has the lock.
 * The first try is synchronous.
 *
 * @param database The connection.
 * @param run Runs the statement.
 * @param commits True for a COMMIT, the one statement of a transaction that can be repeated later.
 */
export async function whenUnlocked<T>(
  database: Connection,
  run: () => T,
  commits: boolean = false,
): Promise<T> {
  const settings = database.prepare("PRAGMA busy_timeout")?.all?.();
  if (!Array.isArray(settings)) {
    refuseClient("synchronous database of SQLite", "pass a DatabaseSync or a Database");
  }
  const timeoutMs = Number(Object.values(settings[0] ?? {})[0]);
  if (!(timeoutMs > 0)) return run();
  const untilMs = systemClock.elapsed() + timeoutMs;
  for (let pauseMs = 1;; pauseMs = Math.min(2 * pauseMs, MAX_PAUSE_MS)) {
    try {
      return withoutWaiting(database, timeoutMs, run);
    } catch (error) {
      if (!isLocked(error) || systemClock.elapsed() >= untilMs) throw error;
    }
    // The caller's transaction may have ended after a pause.
    if (!commits && inTransaction(database)) return withAdvice(run);
    await systemClock.sleep(pauseMs);
  }
}

/** SQLite does not wait in a transaction that has read. The error stays the driver's own, as callers test its code. */
function withAdvice<T>(run: () => T): T {
  try {
    return run();
  } catch (error) {
    if (error instanceof Error && isLocked(error)) {
      error.message +=
        "; another connection writes too, so start the transaction with BEGIN IMMEDIATE";
    }
    throw error;
  }
}

function isLocked(error: unknown): boolean {
  return /database is locked/.test(messageOf(error));
}

function withoutWaiting<T>(database: Connection, timeoutMs: number, run: () => T): T {
  database.prepare("PRAGMA busy_timeout = 0").all();
  try {
    return run();
  } finally {
    database.prepare(`PRAGMA busy_timeout = ${timeoutMs}`).all();
  }
}

/** True when a transaction is open. Not every client has a property for it, but a BEGIN inside one fails. */
export function inTransaction(database: Connection): boolean {
  if (orUndefined(() => database.prepare("BEGIN").run()) === undefined) return true;
  database.prepare("COMMIT").run();
  return false;
}
