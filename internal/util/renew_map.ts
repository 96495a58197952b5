/**
 * Periodically replaces a long-lived map of messages, so that finished messages can be collected.
 *
 * Once a `Map` has survived a full garbage collection, V8 retains many of its deleted entries until
 * the next one, and copies all that they refer to into the old generation. A new map does not.
 *
 * An object literal can have the same effect. Once most of its objects have outlived a minor
 * collection, as prefetched messages do, V8 allocates the later ones in the old generation. It never
 * does that for a spread. So code copies a literal that refers to a payload, and keeps the copy.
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
