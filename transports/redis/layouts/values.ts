/**
 * Converts message bytes to strings where that loses nothing, because ioredis encodes a command
 * faster when all of its arguments are strings. Both queue layouts use this for the bodies that
 * they publish, and for received values, which go back to Redis to identify the message to settle.
 *
 * @module
 */

import type { RedisArgument } from "../client.ts";

/** A value copied out of a Redis reply. */
export interface Copy {
  /** The copied bytes, which the caller may modify. */
  readonly bytes: Uint8Array;
  /** The same value as a string, if the values in its buffer are all ASCII and small on average. */
  readonly text: string | undefined;
}

/** Above this average size, values stay as bytes, because a string would be one more copy. */
const MAX_AVERAGE_TEXT_BYTES = 4_096;
/** A message that waits for its retry keeps its whole buffer alive, so buffers must be small. */
const MAX_SHARED_BYTES = 32_768;
const DECODER = new TextDecoder();

/** Copies a reply's values into shared buffers, which is faster than one buffer per value. */
export function copyValues(values: readonly Uint8Array[]): Copy[] {
  if (values.length === 0) return [];
  if (values.length > 1 && totalBytes(values) > MAX_SHARED_BYTES) {
    const middle = Math.floor(values.length / 2);
    return copyValues(values.slice(0, middle)).concat(copyValues(values.slice(middle)));
  }
  const buffer = concatBytes(values);
  const text = areSmallOnAverage(values) ? decodeAscii(buffer) : undefined;
  let end = 0;
  return values.map(({ length }) => {
    const start = end;
    end += length;
    return { bytes: buffer.subarray(start, end), text: text?.slice(start, end) };
  });
}

/** Returns the values as strings if they are all ASCII and small on average, or else unchanged. */
export function toArguments(values: readonly Uint8Array[]): readonly RedisArgument[] {
  const text = areSmallOnAverage(values) ? decodeAscii(concatBytes(values)) : undefined;
  if (text === undefined) return values;
  let end = 0;
  return values.map(({ length }) => {
    const start = end;
    end += length;
    return text.slice(start, end);
  });
}

function totalBytes(values: readonly Uint8Array[]): number {
  return values.reduce((sum, { length }) => sum + length, 0);
}

function areSmallOnAverage(values: readonly Uint8Array[]): boolean {
  return totalBytes(values) <= values.length * MAX_AVERAGE_TEXT_BYTES;
}

export function concatBytes(values: readonly Uint8Array[]): Uint8Array {
  const buffer = new Uint8Array(totalBytes(values));
  let end = 0;
  for (const value of values) {
    buffer.set(value, end);
    end += value.length;
  }
  return buffer;
}

/**
 * Returns undefined unless the bytes are pure ASCII. A multi-byte character makes the text shorter
 * than the bytes, and a malformed byte decodes to U+FFFD.
 */
function decodeAscii(bytes: Uint8Array): string | undefined {
  const text = DECODER.decode(bytes);
  return text.length === bytes.length && !text.includes("\uFFFD") ? text : undefined;
}
