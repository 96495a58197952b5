/**
 * A fast AMQP 1.0 encoder for the common case: a durable text message with short, ASCII metadata.
 * rhea, the AMQP client, encodes all other messages. It is slower because it first wraps each value
 * in an object. With this encoder, "publish, 100 unconfirmed" in bench/artemis is 1.23 times as
 * fast on Deno, and 1.21 times on Bun and Node.
 *
 * Everything before the body is built as a string with one character per byte. It uses only AMQP's
 * _short forms_, whose sizes and counts take one byte.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import type { AmqpMessage } from "../client.ts";

export type StringMap = Readonly<Record<string, string>>;

/** A durable message whose fields are strings, except its creation time. */
export interface PlainMessage extends AmqpMessage {
  readonly durable: true;
  readonly subject: string;
  readonly correlation_id?: string;
  readonly creation_time?: number;
  readonly message_annotations: StringMap;
  readonly application_properties: StringMap;
}

const PRINTABLE_ASCII = /^[\x20-\x7e]*$/;
const MAX_BYTE = 0xff;
/** Stands in for a value that cannot be encoded. It exceeds a byte, which `tryEncode` detects. */
const UNENCODABLE = "\uffff";
/** Starts a section. One of the section descriptors below follows. */
const SECTION_START = "\x00\x53";
const HEADER = "\x70";
const ANNOTATIONS = "\x72";
/** `IDENTITY` is AMQP's "properties" section, and `PROPERTIES` its "application-properties". */
const IDENTITY = "\x73";
const PROPERTIES = "\x74";
const BODY_VALUE = "\x77";
/** AMQP type codes. Only `LONG_STRING`, for the body, has a four-byte size. */
const NULL = "\x40";
const TRUE = "\x41";
const TIMESTAMP = "\x83";
const STRING = "\xa1";
const SYMBOL = "\xa3";
const LIST = "\xc0";
const MAP = "\xc1";
const LONG_STRING = 0xb1;
/** A header section with only its first field, `durable`. */
const DURABLE_HEADER = SECTION_START + HEADER + LIST + withSizeAndCount(1, TRUE);
/** A list is positional, so an omitted field is written as null. */
const THREE_NULLS = NULL + NULL + NULL;

/**
 * Encodes a message with the given UTF-8 body. Returns undefined if its metadata is too long for
 * the short forms, or is not printable ASCII.
 */
export function tryEncode(message: PlainMessage, body: Uint8Array): Buffer | undefined {
  const metadata = encodeMetadata(message);
  const isLongBody = body.length > MAX_BYTE;
  // The body is preceded by its type code and a size of four bytes or one.
  const bytes = Buffer.allocUnsafe(metadata.length + (isLongBody ? 5 : 2) + body.length);
  let offset = 0;
  for (; offset < metadata.length; offset++) {
    const code = metadata.charCodeAt(offset);
    if (code > MAX_BYTE) return undefined;
    bytes[offset] = code;
  }
  bytes[offset++] = isLongBody ? LONG_STRING : STRING.charCodeAt(0);
  offset = isLongBody
    ? bytes.writeUInt32BE(body.length, offset)
    : bytes.writeUInt8(body.length, offset);
  bytes.set(body, offset);
  return bytes;
}

function encodeMetadata(message: PlainMessage): string {
  const { subject, correlation_id, creation_time } = message;
  // The ten fields are: message-id, user-id, to, subject, reply-to, correlation-id, content-type,
  // content-encoding, absolute-expiry-time and creation-time.
  const identity = THREE_NULLS + encodeString(STRING, subject) + NULL +
    (correlation_id === undefined ? NULL : encodeString(STRING, correlation_id)) + THREE_NULLS +
    (creation_time === undefined ? NULL : encodeTimestamp(creation_time));
  return DURABLE_HEADER +
    SECTION_START + ANNOTATIONS + MAP + encodeMap(SYMBOL, message.message_annotations) +
    SECTION_START + IDENTITY + LIST + withSizeAndCount(10, identity) +
    SECTION_START + PROPERTIES + MAP + encodeMap(STRING, message.application_properties) +
    SECTION_START + BODY_VALUE;
}

/** Prefixes list or map elements with their size and count. The size includes the count's byte. */
function withSizeAndCount(count: number, elements: string): string {
  return encodeByte(elements.length + 1) + encodeByte(count) + elements;
}

function encodeMap(keyType: string, map: StringMap): string {
  let count = 0;
  let elements = "";
  for (const name of Object.keys(map)) {
    count += 2;
    elements += encodeString(keyType, name) + encodeString(STRING, map[name]!);
  }
  return withSizeAndCount(count, elements);
}

function encodeString(type: string, value: string): string {
  return PRINTABLE_ASCII.test(value) ? type + encodeByte(value.length) + value : UNENCODABLE;
}

function encodeByte(value: number): string {
  return value > MAX_BYTE ? UNENCODABLE : String.fromCharCode(value);
}

/** Encodes Unix milliseconds as a big-endian, eight-byte timestamp. */
function encodeTimestamp(ms: number): string {
  return ms < 0 ? UNENCODABLE : TIMESTAMP + uint32(Math.floor(ms / 2 ** 32)) + uint32(ms % 2 ** 32);
}

function uint32(value: number): string {
  return String.fromCharCode(
    value >>> 24,
    (value >> 16) & MAX_BYTE,
    (value >> 8) & MAX_BYTE,
    value & MAX_BYTE,
  );
}
