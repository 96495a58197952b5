/**
 * Copies the values of a call, and makes strings of them where that is exact. ioredis encodes a command faster when all
 * its arguments are strings.
 *
 * @module
 */

import type { RedisArgument } from "../client.ts";

/** A copied value. */
export interface Copy {
  /** Its bytes, which the caller owns. */
  readonly bytes: Uint8Array;
  /** The same value as a string, when all values of its call are ASCII and small. */
  readonly text: string | undefined;
}

/** Values that are larger on average stay bytes, because a string is a further copy. */
const MAX_TEXT_BYTES = 4_096;
const DECODER = new TextDecoder();

/** Copies the values of a reply into one buffer, which is faster than a buffer for each. */
export function copiesOf(values: readonly Uint8Array[]): Copy[] {
  if (values.length === 0) return [];
  const all = joined(values);
  const text = areSmall(values) ? asciiOf(all) : undefined;
  let end = 0;
  return values.map(({ length }) => {
    const start = end;
    end += length;
    return { bytes: all.subarray(start, end), text: text?.slice(start, end) };
  });
}

/** Returns values as strings when they are ASCII and small, and otherwise as they are. */
export function argumentsOf(values: readonly Uint8Array[]): readonly RedisArgument[] {
  const text = areSmall(values) ? asciiOf(joined(values)) : undefined;
  if (text === undefined) return values;
  let end = 0;
  return values.map(({ length }) => text.slice(end, end += length));
}

function sizeOf(values: readonly Uint8Array[]): number {
  return values.reduce((sum, { length }) => sum + length, 0);
}

function areSmall(values: readonly Uint8Array[]): boolean {
  return sizeOf(values) <= values.length * MAX_TEXT_BYTES;
}

function joined(values: readonly Uint8Array[]): Uint8Array {
  const all = new Uint8Array(sizeOf(values));
  let end = 0;
  for (const value of values) {
    all.set(value, end);
    end += value.length;
  }
  return all;
}

/** Any other character has several bytes, and a malformed byte becomes U+FFFD. */
function asciiOf(bytes: Uint8Array): string | undefined {
  const text = DECODER.decode(bytes);
  return text.length === bytes.length && !text.includes("\uFFFD") ? text : undefined;
}
