/**
 * Scans the raw bytes of an AMQP 1.0 message for `decode.ts`. `skim` extracts the body, delivery
 * count and application properties, and decodes nothing else. `isSafeToDecode` checks that a message is
 * safe to pass to the full decoder of rhea, the AMQP client.
 *
 * `skim` exists for two reasons. First, rhea replaces invalid UTF-8 in a text body, but the dead
 * letter of such a message needs the original bytes. Second, it makes the benchmark "worker, 50
 * handlers" in bench/artemis 1.43 times as fast on Deno, and 1.32 times on Bun.
 *
 * A message is a series of sections, each a descriptor followed by a value. A value starts with a
 * one-byte type _code_, whose upper four bits determine what follows:
 *
 * - `0x4` to `0x9`: a fixed number of bytes.
 * - `0xa`, `0xb`: a size, then that many bytes.
 * - `0xc`, `0xd` (list or map): a size, a count, then the elements.
 * - `0xe`, `0xf` (array): a size, a count, one code for all elements, then the elements.
 *
 * In each pair, sizes and counts take one byte in the first form, and four in the second.
 *
 * @module
 */

import type { Buffer } from "node:buffer";
import type { AmqpMap } from "../client.ts";

/** The number of bytes after the code of a fixed-width value, by the code's upper four bits. */
const WIDTHS: Readonly<Record<number, number>> = { 4: 0, 5: 1, 6: 2, 7: 4, 8: 8, 9: 16 };

export interface Skimmed {
  /** The text or binary body. It shares memory with the message. */
  readonly body: Uint8Array;
  /** The broker's count of earlier deliveries, or 0 if the message has none. */
  readonly deliveryCount: number;
  /** The application properties, or undefined if rhea must decode them (see `readStringMap`). */
  readonly properties: AmqpMap | undefined;
}

/**
 * Section descriptors. `IDENTITY` is AMQP's "properties" section, and `PROPERTIES` its
 * "application-properties". `DATA` holds a binary body, and `VALUE` a text body.
 */
const HEADER = 0x70;
const IDENTITY = 0x73;
const PROPERTIES = 0x74;
const DATA = 0x75;
const VALUE = 0x77;

/** Type codes. A pair holds the short form and the long form. */
const NULL = 0x40;
const UINT = 0x70;
const SMALL_UINT = 0x52;
const UINT_ZERO = 0x43;
const TEXT = [0xa1, 0xb1] as const;
const BYTES = [0xa0, 0xb0] as const;
const LIST = [0xc0, 0xd0] as const;
const EMPTY_LIST = 0x45;
const MAP = [0xc1, 0xd1] as const;
/** The codes that all decoders interpret alike. A message with any other code is left to rhea. */
const SKIMMABLE: ReadonlySet<number> = new Set([
  ...[NULL, 0x41, 0x42, UINT_ZERO, 0x44, EMPTY_LIST], // Also true, false and the ulong 0.
  ...[0x50, 0x51, SMALL_UINT, 0x53, 0x54, 0x55, 0x56], // One-byte integers, and the boolean.
  ...[0x60, 0x61, UINT, 0x71, 0x72, 0x73, 0x80, 0x81, 0x82, 0x83, 0x98], // Wider scalars.
  ...[...TEXT, ...BYTES, 0xa3, 0xb3, ...LIST, ...MAP], // 0xa3 and 0xb3 are symbols.
]);
/** The width of each skimmable fixed-width type, by code. Undefined for all other codes. */
const WIDTH_BY_CODE: readonly (number | undefined)[] = Array.from(
  { length: 256 },
  (_, code) => SKIMMABLE.has(code) ? WIDTHS[code >> 4] : undefined,
);
/** By code, true for the skimmable types whose values start with a size. */
const IS_SIZED: readonly boolean[] = Array.from(
  { length: 256 },
  (_, code) => SKIMMABLE.has(code) && code >= 0xa0,
);
const MAX_SKIM_DEPTH = 8;
/** The position of `delivery-count` in the header section. */
const DELIVERY_COUNT_INDEX = 4;

/**
 * Extracts the parts of a message, or returns undefined if rhea has to decode it. The result is
 * what rhea would give, except that a text body with invalid UTF-8 keeps its original bytes.
 */
export function skim(bytes: Buffer): Skimmed | undefined {
  let deliveryCount: number | undefined = 0;
  let properties: AmqpMap | undefined = {};
  let previousSection = 0;
  // A section starts with `0x00 0x53` and a one-byte descriptor. The descriptors must ascend.
  for (let offset = 0; bytes[offset] === 0x00 && bytes[offset + 1] === 0x53;) {
    const section = bytes[offset + 2]!;
    const start = offset + 3;
    const end = valueEnd(bytes, start, 0);
    // The comparison is negated so that it also catches the `NaN` of an unskimmable value.
    if (!(end <= bytes.length) || section <= previousSection || section < HEADER) return undefined;
    const code = bytes[start]!;
    // The body's descriptors are above those of all metadata sections.
    if (section > PROPERTIES) {
      const bodyCodes: readonly number[] = section === VALUE ? TEXT : section === DATA ? BYTES : [];
      // Bytes after the body would be another body section or a footer. Leave those to rhea.
      if (!bodyCodes.includes(code) || end < bytes.length) return undefined;
      const bodyStart = start + prefixLength(code);
      return {
        body: new Uint8Array(bytes.buffer, bytes.byteOffset + bodyStart, end - bodyStart),
        deliveryCount,
        properties,
      };
    }
    if (section === HEADER || section === IDENTITY ? !isList(code) : !isMap(code)) return undefined;
    if (section === HEADER) deliveryCount = readDeliveryCount(bytes, start);
    if (deliveryCount === undefined) return undefined;
    if (section === PROPERTIES) properties = readStringMap(bytes, start);
    previousSection = section;
    offset = end;
  }
  return undefined;
}

function isList(code: number): boolean {
  return code === LIST[0] || code === LIST[1] || code === EMPTY_LIST;
}

function isMap(code: number): boolean {
  return code === MAP[0] || code === MAP[1];
}

/** Returns the number of bytes that a variable-width value's code and size take together. */
function prefixLength(code: number): number {
  return (code & 0x10) === 0 ? 2 : 5;
}

/** Returns the offset after a value, or `NaN` if its type is not skimmable or it is malformed. */
function valueEnd(bytes: Buffer, start: number, depth: number): number {
  const code = bytes[start];
  if (code === undefined) return NaN;
  const width = WIDTH_BY_CODE[code];
  if (width !== undefined) return start + 1 + width;
  if (!IS_SIZED[code]) return NaN;
  const prefixBytes = prefixLength(code);
  const end = start + prefixBytes + uintAt(bytes, start + 1, prefixBytes - 1);
  // Codes below `LIST` are binaries, strings and symbols, which have no elements to validate.
  return code < LIST[0] || isWellFormed(bytes, start, end, depth) ? end : NaN;
}

/** Returns true if the elements of a list or map match its declared count and size. */
function isWellFormed(bytes: Buffer, start: number, end: number, depth: number): boolean {
  if (end > bytes.length || depth === MAX_SKIM_DEPTH) return false;
  let remaining = elementCount(bytes, start);
  if (isMap(bytes[start]!) && remaining % 2 !== 0) return false;
  let offset = firstElementOffset(bytes, start);
  for (; remaining > 0 && offset < end; remaining--) offset = valueEnd(bytes, offset, depth + 1);
  return remaining === 0 && offset === end;
}

function elementCount(bytes: Buffer, start: number): number {
  const prefixBytes = prefixLength(bytes[start]!);
  return uintAt(bytes, start + prefixBytes, prefixBytes - 1);
}

function firstElementOffset(bytes: Buffer, start: number): number {
  // Skip the code, the size and the count, which is as wide as the size.
  return start + 2 * prefixLength(bytes[start]!) - 1;
}

/** Reads a big-endian, unsigned integer of one or four bytes. */
function uintAt(bytes: Buffer, offset: number, width: number): number {
  return width === 1 ? bytes[offset]! : bytes[offset]! * 0x100_0000 +
    ((bytes[offset + 1]! << 16) | (bytes[offset + 2]! << 8) | bytes[offset + 3]!);
}

/** Reads the delivery count from a validated header. Returns undefined for an unexpected type. */
function readDeliveryCount(bytes: Buffer, start: number): number | undefined {
  if (bytes[start] === EMPTY_LIST || elementCount(bytes, start) <= DELIVERY_COUNT_INDEX) return 0;
  let offset = firstElementOffset(bytes, start);
  for (let n = 0; n < DELIVERY_COUNT_INDEX; n++) offset = valueEnd(bytes, offset, 1);
  switch (bytes[offset]) {
    case NULL:
    case UINT_ZERO:
      return 0;
    case SMALL_UINT:
      return bytes[offset + 1];
    case UINT:
      return uintAt(bytes, offset + 1, 4);
  }
  return undefined;
}

/** Reads a validated map. Returns undefined unless all of its keys and values are strings. */
function readStringMap(bytes: Buffer, start: number): AmqpMap | undefined {
  const map: Record<string, string> = {};
  let offset = firstElementOffset(bytes, start);
  for (let remaining = elementCount(bytes, start); remaining > 0; remaining -= 2) {
    const keyEnd = valueEnd(bytes, offset, 1);
    const key = readString(bytes, offset, keyEnd);
    offset = valueEnd(bytes, keyEnd, 1);
    const value = readString(bytes, keyEnd, offset);
    // Assigning to `__proto__` would not create a property, so leave such a map to rhea.
    if (key === undefined || value === undefined || key === "__proto__") return undefined;
    map[key] = value;
  }
  return map;
}

function readString(bytes: Buffer, start: number, end: number): string | undefined {
  const code = bytes[start]!;
  if (code !== TEXT[0] && code !== TEXT[1]) return undefined;
  return bytes.toString("utf8", start + prefixLength(code), end);
}

/**
 * Maximum number of values in a message, because a few bytes can declare an array of billions of
 * nulls. A message with more is not decoded, and its raw bytes become the body.
 */
const MAX_VALUES = 100_000;
/** Maximum nesting of values in a message that is passed to rhea. */
const MAX_DECODE_DEPTH = 100;

/** The progress of `isSafeToDecode` through a message. */
interface Cursor {
  readonly bytes: Buffer;
  /** The offset of the next byte. */
  offset: number;
  remainingValues: number;
}

/** Returns true if a message is complete, and is within `MAX_VALUES` and `MAX_DECODE_DEPTH`. */
export function isSafeToDecode(bytes: Buffer): boolean {
  const cursor: Cursor = { bytes, offset: 0, remainingValues: MAX_VALUES };
  try {
    while (cursor.offset < bytes.length) skipValue(cursor, 0);
    return cursor.offset === bytes.length;
  } catch {
    return false;
  }
}

function skipValue(cursor: Cursor, depth: number): void {
  skipContent(cursor, readCode(cursor, depth), depth);
}

/** Reads a value's type code, after skipping any descriptors, which start with `0x00`. */
function readCode(cursor: Cursor, depth: number): number {
  for (;;) {
    const code = readUint(cursor, 1);
    if (code !== 0x00) return code;
    skipValue(cursor, depth + 1);
  }
}

function skipContent(cursor: Cursor, code: number, depth: number): void {
  if (--cursor.remainingValues < 0 || depth > MAX_DECODE_DEPTH) {
    throw new RangeError("too many values");
  }
  const upperBits = code >> 4;
  const sizeWidth = (upperBits & 1) === 0 ? 1 : 4;
  switch (upperBits) {
    case 0xa: // Binary, string or symbol.
    case 0xb:
      return skip(cursor, readUint(cursor, sizeWidth));
    case 0xc: // List or map.
    case 0xd: {
      skip(cursor, sizeWidth);
      for (let count = readUint(cursor, sizeWidth); count > 0; count--) {
        skipValue(cursor, depth + 1);
      }
      return;
    }
    case 0xe: // Array.
    case 0xf: {
      skip(cursor, sizeWidth);
      const count = readUint(cursor, sizeWidth);
      const elementCode = readCode(cursor, depth);
      for (let n = 0; n < count; n++) skipContent(cursor, elementCode, depth + 1);
      return;
    }
    default:
      // An unknown code has no width, and `Infinity` makes `skip` throw.
      return skip(cursor, WIDTHS[upperBits] ?? Infinity);
  }
}

function readUint(cursor: Cursor, width: number): number {
  const { bytes, offset: start } = cursor;
  skip(cursor, width);
  return bytes.readUIntBE(start, width);
}

function skip(cursor: Cursor, count: number): void {
  cursor.offset += count;
  if (!(cursor.offset <= cursor.bytes.length)) throw new RangeError("cut short");
}
