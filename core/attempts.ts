/**
 * Works out how many times a message has been delivered before. The body has one count,
 * `attempts`, and many brokers keep another. A transport reports the broker's count as a
 * `Counting`, and the worker uses the larger of the two. On Kafka and Pulsar, a count in a header
 * or a property is used in place of the body's count. Contract: C136, C137, C139a.
 *
 * @module
 */

/** The maximum count that is ever written. A larger count is read as this value. */
// Contract: C139a.
export const MAX_ATTEMPTS: number = Number.MAX_SAFE_INTEGER;

/** What the broker knows about the number of earlier deliveries of a message. */
export interface Counting {
  /** A count from a header or a property that replaces the body's `attempts`, as on Kafka. */
  readonly replaces?: number;
  /** The broker's own count, as a lower bound: the worker uses the body's count if it is larger. */
  readonly floor?: number;
  /** A count that the transport stores outside the body. Used if the body has no readable count. */
  readonly beside?: number;
}

/**
 * Clamps a count to the range that may be written: 0 to {@linkcode MAX_ATTEMPTS}.
 *
 * @param count The count. A negative value, or a value that is not a number, becomes 0.
 * @returns A whole number within the range.
 */
export function clampAttempts(count: number): number {
  if (typeof count !== "number" || !(count > 0)) return 0;
  return count >= MAX_ATTEMPTS ? MAX_ATTEMPTS : Math.floor(count);
}

/**
 * Combines the body's count of earlier deliveries with the broker's count.
 *
 * @param bodyAttempts The body's `attempts`, or null if it is missing or the body must not be read.
 * @param counting The broker's counts.
 * @returns The number of earlier deliveries, which is 0 on the first delivery.
 * @internal Exported for the packages of this library.
 */
export function reconcile(bodyAttempts: number | null, counting: Counting): number {
  const storedCount = clampAttempts(counting.replaces ?? bodyAttempts ?? counting.beside ?? 0);
  return Math.max(storedCount, clampAttempts(counting.floor ?? 0));
}

/**
 * Converts a broker's own delivery count to a {@linkcode Counting}.
 *
 * @param count The count as it was received.
 * @param first The count that the broker reports for a first delivery.
 * @returns The number of earlier deliveries as `floor`. The object is empty if there were none, or
 *   if `count` is not an integer.
 */
export function nativeCounting(count: unknown, first: 0 | 1): Counting {
  const earlierDeliveries = (parseInteger(count) ?? 0) - first;
  return earlierDeliveries > 0 ? { floor: clampAttempts(earlierDeliveries) } : {};
}

/**
 * Reads a count from a header or a property.
 *
 * @param count The count as it was received.
 * @returns The count, from 0 to {@linkcode MAX_ATTEMPTS}, or null if it is not a decimal integer.
 */
export function readCount(count: unknown): number | null {
  const value = parseInteger(count);
  return value === null ? null : clampAttempts(value);
}

/** Reads a whole number, a `bigint`, or decimal digits with an optional sign, or returns null. */
function parseInteger(value: unknown): number | null {
  switch (typeof value) {
    case "string":
      return /^[+-]?[0-9]+$/.test(value) ? Number(value) : null;
    case "number":
      return Number.isInteger(value) ? value : null;
    case "bigint":
      return Number(value);
    default:
      return null;
  }
}
