/**
 * Finds the message whose claims die one after another. A deferral may make a copy, which has no evidence of
 * crashes, so a message that kills its worker would never become a suspect.
 *
 * The first deferral takes a second claim as a stopwatch. A claim of the message that ends well over a lease after
 * that is either a new one, or is being extended.
 *
 * @module
 */

import type { ClaimingStore } from "./store.ts";

/** The life of a stopwatch, in milliseconds. */
const STOPWATCH_MS = 86_400_000;
/** A message whose claim was seen to be extended is simply deferred for this many milliseconds. */
const ALIVE_MS = 3_600_000;

/** The end of the other claim when each delivery began to stay, by the stopwatch. */
const firstEnds: WeakMap<object, number> = new WeakMap();

/** The claim that a delivery did not get. */
interface Refused {
  readonly store: ClaimingStore;
  readonly id: string;
  readonly token: string;
  readonly leaseMs: number;
}

/**
 * Returns true when a delivery must wait in its worker. The first dead claim does not ask that, so one eviction
 * takes no handler slots.
 *
 * @param forMs The time that the other claim has left.
 */
export async function mustStay(
  { store, id, token, leaseMs }: Refused,
  forMs: number,
  delivery: object,
): Promise<boolean> {
  const key = `bq-waiting:${id}`;
  const stopwatch = await store.claim(key, token, STOPWATCH_MS);
  if (stopwatch.kind !== "inProgress") return false;
  const endMs = STOPWATCH_MS - stopwatch.forMs + forMs;
  if (endMs < 1.5 * leaseMs) return false;
  const firstEndMs = firstEnds.get(delivery) ?? endMs;
  firstEnds.set(delivery, firstEndMs);
  // Each extension adds a third of the lease.
  if (endMs - firstEndMs < leaseMs / 4) return true;
  await store.remember(key, ALIVE_MS);
  return false;
}
