/**
 * The stored form of an entry's position in a fair queue's _line_ (`line.ts`).
 *
 * An entry is stored as a timer (a delayed message) under a separate queue name. The store sorts
 * timers by `dueAtMs`, so the line uses that field for the entry's position:
 *
 * - Below `FIRST_SHELF`, it is a _round_. Each message of a key gets the next round (see `Rounds`),
 *   so reading the store in order yields the keys round-robin. The lowest round is the _head_.
 * - From there on, it is the _shelf_ of a key that was at its cap (see `shelves.ts`).
 * - From `CLAIMED_OFFSET` on, a worker has _claimed_ the entry, until its lease expires.
 *
 * @module
 */

import { FIRST_SHELF } from "./shelf_format.ts";

/**
 * Every round and shelf is below this number. A claimed entry's `dueAtMs` is this number plus the
 * expiry of its lease, in Unix milliseconds.
 */
export const CLAIMED_OFFSET = 1e13;

export type Area = "rounds" | "shelves" | "claims";

/** The highest position in the rounds, and on the shelves. */
export const LAST_ROUND: number = FIRST_SHELF - 1;
export const LAST_SHELF: number = CLAIMED_OFFSET - 1;

export function areaOf(dueAtMs: number): Area {
  if (dueAtMs < FIRST_SHELF) return "rounds";
  return dueAtMs < CLAIMED_OFFSET ? "shelves" : "claims";
}

/** Returns the position of a claim whose lease expires at a Unix time. */
export function claimedUntil(unixMs: number): number {
  return CLAIMED_OFFSET + unixMs;
}

/** Returns true if the lease of a claimed entry has expired by a Unix time. */
export function hasLeaseExpired(dueAtMs: number, unixMs: number): boolean {
  return dueAtMs <= claimedUntil(unixMs);
}
