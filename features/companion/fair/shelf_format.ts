/**
 * The stored form of a _shelf_, on which the entries of one capped key wait in order. See
 * `shelves.ts`.
 *
 * A shelf is a value of `dueAtMs` that is computed from the key, and lies above every round of the
 * line. The store sorts entries with the same `dueAtMs` by id, so an entry's id begins with its
 * message's creation time. A version of this library without shelves takes them for late rounds,
 * and so sends their entries last.
 *
 * @module
 */

import { projectionOf } from "../../../core/projection.ts";
import { hashOf } from "../store/hash.ts";

/** Every round is below this number, and every shelf at or above it. */
export const FIRST_SHELF = 1e11;

/** Ten hex digits give 2^40 shelves, which all lie below `CLAIMED_OFFSET`. */
const HASH_DIGITS = 10;

const TIME_DIGITS = 9;
/** Matches `orderedIdOf`: a time, one digit, another time, and a unique id of 24 characters. */
const ORDERED_ID = /^[0-9a-z]{43}$/;

export function shelfOf(key: string): number {
  return FIRST_SHELF + parseInt(hashOf(key).slice(0, HASH_DIGITS), 16);
}

/**
 * Returns an id that sorts by the message's creation time. Among messages of one millisecond, those
 * that have already waited in the line come first, and the others follow in the order of their moves.
 *
 * @param uniqueId An id from `TimerWriter.nextId`.
 */
export function orderedIdOf(
  body: Uint8Array,
  { nowMs, hasWaited, uniqueId }: { nowMs: number; hasWaited: boolean; uniqueId: string },
): string {
  // A time in the future would leave the message behind its key's whole traffic until then.
  const createdAtMs = Math.max(0, Math.min(projectionOf(body)?.createdAtMs ?? nowMs, nowMs));
  return `${sortableTime(createdAtMs)}${hasWaited ? 0 : 1}${sortableTime(nowMs)}${uniqueId}`;
}

function sortableTime(ms: number): string {
  return Math.floor(ms).toString(36).padStart(TIME_DIGITS, "0");
}

/** False for a cancelable message, which keeps its own id, and for what an uncapped worker stored. */
export function isOrderedId(id: string): boolean {
  return ORDERED_ID.test(id);
}
