/**
 * Periodically replaces a long-lived map of messages, so that finished messages can be collected.
 *
 * Once a `Map` has survived a full garbage collection, V8 retains many of its deleted entries until
 * the next one, and copies all that they refer to into the old generation. A new map does not.
 *
 * Two other things keep a message alive in the same way, because V8 allocates them in the old
 * generation. `tests/platforms/garbage_test.ts` finds all three.
 *
 * - The objects of a literal, once most of them have outlived a minor collection, as prefetched
 *   messages do. A literal that begins with a spread is exempt, so the cure is to keep a copy.
 * - On Node, a function expression that is assigned directly to a property.
 *
 * @module
 */

/** A power of two. It limits how often a small map is copied. */
const MIN_INSERTIONS_PER_COPY = 32;

/** Returns `map`, or at times a copy to use instead. Call it before each insertion. */
export function renewIfDue<K, V>(map: Map<K, V>, insertionCount: number): Map<K, V> {
  // The interval grows with the map, so that on average an insertion copies less than one entry.
  let interval = MIN_INSERTIONS_PER_COPY;
  while (interval < 4 * map.size) interval *= 2;
  return insertionCount % interval === 0 ? new Map(map) : map;
}
