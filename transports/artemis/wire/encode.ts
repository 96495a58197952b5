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

/** A map whose values are all strings. */
export type Texts = Readonly<Record<string, string>>;

/** A durable message whose fields are strings, except its creation time. */
export interface PlainMessage extends AmqpMessage {
  readonly durable: true;
  readonly subject: string;
  readonly correlation_id?: string;
  readonly creation_time?: number;
  readonly message_annotations: Texts;
  readonly application_properties: Texts;
}

const PRINTABLE_ASCII = /^[\x20-\x7e]*$/;
const MAX_BYTE = 0xff;
/** Stands in for a value that cannot be encoded here. It is not a byte, so `encoded` gives up. */
const UNENCODABLE = "\uffff";
/** Starts a section. One of the descriptors below follows. */
const SECTION = "\x00\x53";
/** `IDENTITY` is AMQP's "properties" section, and `PROPERTIES` its "application-properties". */
const [HEADER, ANNOTATIONS, IDENTITY, PROPERTIES] = ["\x70", "\x72", "\x73", "\x74"] as const;
const BODY_VALUE = "\x77";
/** AMQP type codes. Only `LONG_TEXT`, for the body, has a four-byte size. */
const [NULL, TRUE, TIMESTAMP] = ["\x40", "\x41", "\x83"] as const;
const [TEXT, SYMBOL, LIST, MAP] = ["\xa1", "\xa3", "\xc0", "\xc1"] as const;
const LONG_TEXT = 0xb1;
const DURABLE_HEADER = SECTION + HEADER + LIST + withSize(1, TRUE);
/** A list is positional, so an omitted field is written as null. */
const [ABSENT_3, ABSENT] = [NULL + NULL + NULL, NULL] as const;

/**
 * Encodes a message. Returns undefined if its metadata is too long for the short forms, or is not
 * printable ASCII.
 *
 * @param text The body, as UTF-8.
 */
export function encoded(message: PlainMessage, text: Uint8Array): Buffer | undefined {
  const head = encodeMetadata(message);
  const isLong = text.length > MAX_BYTE;
  // The body is preceded by its type code and a size of four bytes or one.
  const bytes = Buffer.allocUnsafe(head.length + (isLong ? 5 : 2) + text.length);
  let offset = 0;
  for (; offset < head.length; offset++) {
    const code = head.charCodeAt(offset);
    if (code > MAX_BYTE) return undefined;
    bytes[offset] = code;
  }
  bytes[offset++] = isLong ? LONG_TEXT : TEXT.charCodeAt(0);
  offset = isLong
    ? bytes.writeUInt32BE(text.length, offset)
    : bytes.writeUInt8(text.length, offset);
  bytes.set(text, offset);
  return bytes;
}

function encodeMetadata(message: PlainMessage): string {
  const { subject, correlation_id, creation_time } = message;
  // The ten fields are: message-id, user-id, to, subject, reply-to, correlation-id, content-type,
  // content-encoding, absolute-expiry-time and creation-time.
  const identity = ABSENT_3 + shortString(TEXT, subject) + ABSENT +
    (correlation_id === undefined ? ABSENT : shortString(TEXT, correlation_id)) + ABSENT_3 +
    (creation_time === undefined ? ABSENT : timestamp(creation_time));
  return DURABLE_HEADER +
    SECTION + ANNOTATIONS + MAP + stringMap(SYMBOL, message.message_annotations) +
    SECTION + IDENTITY + LIST + withSize(10, identity) +
    SECTION + PROPERTIES + MAP + stringMap(TEXT, message.application_properties) +
    SECTION + BODY_VALUE;
}

/** Prefixes list or map elements with their size and count. The size includes the count's byte. */
function withSize(count: number, elements: string): string {
  return byte(elements.length + 1) + byte(count) + elements;
}

function stringMap(keyType: string, map: Texts): string {
  let [count, elements] = [0, ""];
  for (const name of Object.keys(map)) {
    count += 2;
    elements += shortString(keyType, name) + shortString(TEXT, map[name]!);
  }
  return withSize(count, elements);
}

function shortString(type: string, value: string): string {
  return PRINTABLE_ASCII.test(value) ? type + byte(value.length) + value : UNENCODABLE;
}

function byte(value: number): string {
  return value > MAX_BYTE ? UNENCODABLE : String.fromCharCode(value);
}

/** Encodes Unix milliseconds as a big-endian, eight-byte timestamp. */
function timestamp(ms: number): string {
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
