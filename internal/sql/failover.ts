/**
 * Moves a connection pool to the new primary after a database failover.
 *
 * After a failover, the database's address points to the new primary, but open connections stay on
 * the old server, which is now read-only. When a write is rejected for that reason, the executor
 * _renews_ the pool: it closes connections, and the pool opens new ones. If a client cannot be
 * renewed, the user gets a warning instead.
 *
 * @module
 */

import { systemClock } from "../../core/clock.ts";
import { isReadOnly } from "../util/sql_errors.ts";

/** Explains the likely cause of a read-only error, and how to fix it. */
export const FAILOVER_ADVICE: string =
  "the database is read-only, so it may be the old primary after a failover. Pools from the " +
  "packages 'pg', 'mysql2' and 'postgres' (version 4) reconnect automatically. With any other " +
  "client, restart the process or close the client's connections so that it reconnects";

/** Minimum time between two renewals of a pool, in case the server stays read-only. */
const RENEWAL_INTERVAL_MS = 1_000;

/** Closes a pool's idle connections, and returns the number of busy ones that it left open. */
export type RenewPool = () => number;

// Each pool's last renewal. `left` starts at the number of busy connections that the renewal left
// open. At most that many are closed later, when their transactions fail with a read-only error.
const lastRenewals: WeakMap<object, { readonly atMs: number; left: number }> = new WeakMap();
/** The errors that need no further warning, and the clients that have already had their warning. */
const exemptFromWarning: WeakSet<object> = new WeakSet();

/**
 * Renews a pool if `error` shows that the server is read-only. Without the renewal, each idle
 * connection would cause one more failure and one more backoff.
 */
export function renewIfReadOnly(pool: object, error: unknown, renew: RenewPool): void {
  if (!isReadOnly(error)) return;
  exemptFromWarning.add(error as object);
  const nowMs = systemClock.elapsed();
  if (nowMs - (lastRenewals.get(pool)?.atMs ?? -Infinity) < RENEWAL_INTERVAL_MS) return;
  lastRenewals.set(pool, { atMs: nowMs, left: renew() });
}

/**
 * Renews the pool like {@linkcode renewIfReadOnly}, after a failed transaction. Returns true if the
 * caller must also close the transaction's connection. Each read-only error decrements `left`.
 */
export function renewAndShouldClose(pool: object, error: unknown, renew: RenewPool): boolean {
  renewIfReadOnly(pool, error, renew);
  if (!isReadOnly(error)) return false;
  const renewal = lastRenewals.get(pool)!;
  const shouldClose = renewal.left > 0;
  renewal.left--;
  return shouldClose;
}

/** Warns, once per client, about a read-only error that `renewIfReadOnly` has not handled. */
export function warnIfReadOnly(client: object, error: unknown): void {
  if (!isReadOnly(error) || exemptFromWarning.has(error as object)) return;
  if (!exemptFromWarning.has(client)) {
    console.warn(`BabelQueue: a write was rejected: ${FAILOVER_ADVICE}`);
  }
  exemptFromWarning.add(client).add(error as object);
}

/** Creates a `catch` handler that passes the error to `observe` and then rethrows it. */
export function rethrowAfter(observe: (error: unknown) => void): (error: unknown) => never {
  return (error) => {
    observe(error);
    throw error;
  };
}
