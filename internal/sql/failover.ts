/**
 * Gets a pool away from a server that a failover has made read-only. Its address leads to the new primary by then, but
 * open connections stay where they are.
 *
 * @module
 */

import { systemClock } from "../../core/clock.ts";
import { isReadOnly } from "../util/sql_errors.ts";

/** The cause and the cure, for a warning. */
export const FAILOVER_ADVICE: string =
  "the database is read-only, as the old primary is after a failover. Pools of 'pg', 'mysql2' and " +
  "'postgres' 4 reconnect by themselves; with another client, restart the process or close its connections";

/** While a server stays read-only, a pool is renewed once in this time, in milliseconds. */
const RENEWAL_INTERVAL_MS = 1_000;

/** Closes the idle connections of a pool, and returns the number of those in use that it has left open. */
export type Renew = () => number;

/** The last renewal of each pool, and how many more connections it may close. */
const renewals: WeakMap<object, { readonly atMs: number; left: number }> = new WeakMap();
/** The errors that have led to a renewal or a warning, and the clients that have had their warning. */
const answered: WeakSet<object> = new WeakSet();

/**
 * Renews a pool if the error is a refused write. Otherwise each idle connection would cost a further failure and its
 * backoff.
 */
export function renewIfReadOnly(pool: object, error: unknown, renew: Renew): void {
  if (!isReadOnly(error)) return;
  answered.add(error as object);
  const atMs = systemClock.elapsed();
  if (atMs - (renewals.get(pool)?.atMs ?? -Infinity) < RENEWAL_INTERVAL_MS) return;
  renewals.set(pool, { atMs, left: renew() });
}

/** Does the same after a failed transaction, and returns true if the caller must close its connection. */
export function mustDrop(pool: object, error: unknown, renew: Renew): boolean {
  renewIfReadOnly(pool, error, renew);
  return isReadOnly(error) && renewals.get(pool)!.left-- > 0;
}

/** Warns, once for a client, of a refused write after which nothing has renewed the connections. */
export function warnIfReadOnly(client: object, error: unknown): void {
  if (!isReadOnly(error) || answered.has(error as object)) return;
  if (!answered.has(client)) console.warn(`BabelQueue: a write was refused: ${FAILOVER_ADVICE}`);
  answered.add(client).add(error as object);
}

/** Returns a handler for `catch` that shows the error to `look` and passes it on. */
export function passingOn(look: (error: unknown) => void): (error: unknown) => never {
  return (error) => {
    look(error);
    throw error;
  };
}
