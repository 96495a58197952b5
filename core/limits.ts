/**
 * Enforces limits on the size and complexity of a body. The checks run on the raw bytes,
 * so that a body that would be too costly to parse is never parsed.
 *
 * @module
 */

import { MAX_NESTING } from "./contract.ts";
import { BabelQueueError } from "./errors.ts";

/** Limits on a received body. A body that exceeds any is _poison_: it never reaches a handler. */
export interface BodyLimits {
  /**
   * Maximum size, in bytes.
   *
   * @default {67108864}
   */
  readonly maxBytes?: number;
  /**
   * Maximum number of JSON values: every object, array, string, number, boolean and null counts.
   *
   * @default {2000000}
   */
  readonly maxValues?: number;
  /**
   * Maximum nesting depth of objects and arrays, with the envelope as level 1. At most 1000.
   *
   * @default {1000}
   */
  // Contract: C68.
  readonly maxNesting?: number;
}

export const DEFAULT_LIMITS: Required<BodyLimits> = {
  maxBytes: 67_108_864,
  maxValues: 2_000_000,
  maxNesting: MAX_NESTING,
};

const QUOTE = 0x22;
const COMMA = 0x2c;
const SPACE = 0x20;
const BACKSLASH = 0x5c;
/** `{` and `}`. Setting bit 0x20 maps `[` and `]` to these, so one comparison matches both. */
const OPEN_BRACE = 0x7b;
const CLOSE_BRACE = 0x7d;

/**
 * Describes the limit that a body exceeds, or returns null. The body need not be valid JSON.
 *
 * Most bodies need no scan. Each value takes at least two bytes, counting its comma, so a body
 * shorter than twice `maxValues` cannot have too many. The default nesting limit needs no scan
 * either, because `reading.ts` enforces it anyway.
 */
export function findExceededLimit(body: Uint8Array, limits: Required<BodyLimits>): string | null {
  const { maxBytes, maxValues, maxNesting } = limits;
  const { length } = body;
  if (length > maxBytes) return `the body has ${length} bytes, limits.maxBytes is ${maxBytes}`;
  if (length < 2 * maxValues && maxNesting >= MAX_NESTING) return null;
  const { values, nesting } = countValuesAndDepth(body, maxValues, maxNesting);
  if (values > maxValues) {
    return `the body has more than ${maxValues} values, which is limits.maxValues`;
  }
  return nesting > maxNesting ? `the body nests deeper than ${maxNesting} levels` : null;
}

/**
 * Returns the limits on the bodies that a client publishes. A client may lower its limits to suit
 * its own heap, which says nothing about the workers that it publishes to, so only raised ones count.
 */
export function publishLimitsOf(
  { maxBytes, maxValues }: Required<BodyLimits>,
): Required<BodyLimits> {
  return {
    ...DEFAULT_LIMITS,
    maxBytes: Math.max(maxBytes, DEFAULT_LIMITS.maxBytes),
    maxValues: Math.max(maxValues, DEFAULT_LIMITS.maxValues),
  };
}

/** Throws `invalid_data` for a new body that a worker with these limits would treat as poison. */
export function assertWithinLimits(
  queue: string,
  body: Uint8Array,
  limits: Required<BodyLimits>,
): void {
  const exceededLimit = findExceededLimit(body, limits);
  if (exceededLimit === null) return;
  throw new BabelQueueError(
    "invalid_data",
    `Cannot publish to '${queue}': ${exceededLimit}; send less data, or raise 'limits' on the ` +
      "BabelQueue that publishes and on its workers",
  );
}

/** Counts the values and the nesting depth of JSON. It stops once either exceeds its maximum. */
export function countValuesAndDepth(
  json: Uint8Array,
  maxValues: number,
  maxNesting: number,
): { readonly values: number; readonly nesting: number } {
  let valueCount = 1;
  let depth = 0;
  let deepestLevel = 0;
  let hasJustOpened = false;
  for (let index = 0; index < json.length; index++) {
    const byte = json[index]!;
    if (byte <= SPACE) continue;
    const isClosing = (byte | 0x20) === CLOSE_BRACE;
    // A value starts after each comma, and after the opening bracket of a non-empty container.
    if ((byte === COMMA || (hasJustOpened && !isClosing)) && ++valueCount > maxValues) break;
    hasJustOpened = (byte | 0x20) === OPEN_BRACE;
    if (isClosing) depth--;
    // `depth` grows by one at a time, so a new maximum is always `deepestLevel + 1`.
    else if (hasJustOpened && ++depth > deepestLevel && ++deepestLevel > maxNesting) break;
    else if (byte === QUOTE) index = findClosingQuote(json, index);
  }
  return { values: valueCount, nesting: deepestLevel };
}

/**
 * Returns true if a body has more values than `limits.maxValues`, or than the default if unset.
 *
 * @internal Exported for the packages of this library.
 */
export function hasTooManyValues(body: Uint8Array, limits?: BodyLimits): boolean {
  const maxValues = limits?.maxValues ?? DEFAULT_LIMITS.maxValues;
  return body.length >= 2 * maxValues &&
    countValuesAndDepth(body, maxValues, Infinity).values > maxValues;
}

/** Returns the index of the quote that closes the string at `index`, or the body's length. */
function findClosingQuote(body: Uint8Array, index: number): number {
  for (;;) {
    index = body.indexOf(QUOTE, index + 1);
    if (index < 0) return body.length;
    let backslashStart = index;
    while (body[backslashStart - 1] === BACKSLASH) backslashStart--;
    // The quote is escaped if an odd number of backslashes precedes it.
    if ((index - backslashStart) % 2 === 0) return index;
  }
}
