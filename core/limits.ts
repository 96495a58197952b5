/**
 * Limits on a received body. They are checked in its bytes, before anything is parsed.
 *
 * @module
 */

import { MAX_NESTING } from "./contract.ts";

/** Limits on a received body. A body that exceeds one is poison. */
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
   * Maximum nesting of objects and arrays, the envelope counted as 1. It is at most 1000.
   *
   * @default {1000}
   */
  // Contract: C68.
  readonly maxNesting?: number;
}

/** The limits where none is set. */
export const DEFAULT_LIMITS: Required<BodyLimits> = {
  maxBytes: 67_108_864,
  maxValues: 2_000_000,
  maxNesting: MAX_NESTING,
};

const QUOTE = 0x22;
const COMMA = 0x2c;
const SPACE = 0x20;
const BACKSLASH = 0x5c;
/** `[` and `]` differ from these in one bit. */
const OPEN = 0x7b;
const CLOSE = 0x7d;

/**
 * Says which limit a body exceeds. A value takes two bytes with its comma, so a smaller body than twice
 * `maxValues` is not read. The nesting of the contract is left to the reading, which checks it anyway.
 *
 * @param body The body; it need not be JSON.
 * @param limits The limits.
 * @returns The cause; null within the limits.
 */
export function excessOf(body: Uint8Array, limits: Required<BodyLimits>): string | null {
  const { maxBytes, maxValues, maxNesting } = limits;
  const { length } = body;
  if (length > maxBytes) return `the body has ${length} bytes, limits.maxBytes is ${maxBytes}`;
  if (length < 2 * maxValues && maxNesting >= MAX_NESTING) return null;
  const { values, nesting } = measure(body, maxValues, maxNesting);
  if (values > maxValues) {
    return `the body has more than ${maxValues} values, which is limits.maxValues`;
  }
  return nesting > maxNesting ? `the body nests deeper than ${maxNesting} levels` : null;
}

/** Counts the values and the levels of a JSON text. It stops as soon as one of them is past its maximum. */
export function measure(
  json: Uint8Array,
  maxValues: number,
  maxNesting: number,
): { readonly values: number; readonly nesting: number } {
  let values = 1;
  let depth = 0;
  let nesting = 0;
  let opened = false;
  for (let at = 0; at < json.length; at++) {
    const byte = json[at]!;
    if (byte <= SPACE) continue;
    const closes = (byte | 0x20) === CLOSE;
    if ((byte === COMMA || (opened && !closes)) && ++values > maxValues) break;
    opened = (byte | 0x20) === OPEN;
    if (closes) depth--;
    else if (opened && ++depth > nesting && ++nesting > maxNesting) break;
    else if (byte === QUOTE) at = closingQuote(json, at);
  }
  return { values, nesting };
}

/**
 * Returns true when a body has more values than a worker parses by default, or than `maxValues`.
 *
 * @internal Exported for the packages of this library.
 */
export function hasTooManyValues(body: Uint8Array, limits?: BodyLimits): boolean {
  const maxValues = limits?.maxValues ?? DEFAULT_LIMITS.maxValues;
  return excessOf(body, { ...DEFAULT_LIMITS, maxValues, maxBytes: Infinity }) !== null;
}

function closingQuote(body: Uint8Array, at: number): number {
  for (;;) {
    at = body.indexOf(QUOTE, at + 1);
    if (at < 0) return body.length;
    let first = at;
    while (body[first - 1] === BACKSLASH) first--;
    if ((at - first) % 2 === 0) return at;
  }
}
