/**
 * Decodes and encodes Pulsar message ids, which are Protocol Buffers messages of integer fields.
 *
 * Pulsar stores a partition as a sequence of _ledgers_, each a sequence of _entries_. An entry
 * holds one message, a _batch_ of messages, or one _chunk_ of a large message.
 *
 * @module
 */

import { toBase64Text } from "@bq/core/transport";

/** The position of an entry in its partition. */
export type Position = readonly [ledger: bigint, entry: bigint];

/** A message's position within a batch. This library sends no batches, but other publishers may. */
export interface BatchMember {
  /** Identifies the batch, as `partition:ledger:entry`. */
  readonly entry: string;
  readonly index: number;
  readonly size: number;
}

export interface MessageId {
  readonly partition: bigint;
  readonly position: Position;
  /** Undefined for a message that has an entry to itself. */
  readonly batch: BatchMember | undefined;
  /** True if the message was reassembled from chunks. */
  readonly chunked: boolean;
}

/** Where the broker has stored a message. */
export interface Receipt {
  readonly ledger: number;
  /** 0 for the first entry of a ledger, as in a topic that was just created. */
  readonly entry: number;
  /** Negative for an unpartitioned topic. */
  readonly partition: number;
}

/** The Protocol Buffers tags of an id's fields: `fieldNumber << 3 | wireType`. */
const LEDGER = 0x08n;
const ENTRY = 0x10n;
const PARTITION = 0x18n;
const BATCH_INDEX = 0x20n;
const BATCH_SIZE = 0x30n;
const FIRST_CHUNK = 0x3an;

/** Decodes a serialized message id. A field that is missing becomes 0. */
export function readId(bytes: Uint8Array): MessageId {
  // An id is a sequence of varints, in which tags and values alternate. Each byte of a varint holds
  // seven bits, lowest first, and its top bit is set if another byte follows.
  const varints: bigint[] = [];
  let value = 0n;
  let shift = 0n;
  for (const byte of bytes) {
    value |= BigInt(byte & 0x7f) << shift;
    shift += 7n;
    if (byte >= 0x80) continue;
    varints.push(BigInt.asIntN(64, value));
    value = 0n;
    shift = 0n;
  }
  const field = (tag: bigint): bigint =>
    varints.find((_, index) => index % 2 === 1 && varints[index - 1] === tag) ?? 0n;
  const position = [field(LEDGER), field(ENTRY)] as const;
  const size = Number(field(BATCH_SIZE));
  const batch = size > 1
    ? { entry: [field(PARTITION), ...position].join(":"), index: Number(field(BATCH_INDEX)), size }
    : undefined;
  return { partition: field(PARTITION), position, batch, chunked: field(FIRST_CHUNK) > 0n };
}

/**
 * Decodes the id in a publish confirmation. This runs for every published message, so it reads only
 * the first three fields, in order. A field that is missing becomes -1.
 */
export function readReceipt(base64: string): Receipt {
  const bytes = atob(base64);
  let offset = 0;
  const readField = (tag: number): number => {
    if (bytes.charCodeAt(offset++) !== tag) return -1;
    let value = 0;
    for (let factor = 1; offset < bytes.length; factor *= 0x80) {
      const byte = bytes.charCodeAt(offset++);
      value += (byte & 0x7f) * factor;
      if (byte < 0x80) break;
    }
    return value;
  };
  const ledger = readField(Number(LEDGER));
  const entry = readField(Number(ENTRY));
  const partition = readField(Number(PARTITION));
  // Protocol Buffers encodes a negative number as a very large positive number.
  return { ledger, entry, partition: partition < 2 ** 31 ? partition : -1 };
}

/** Encodes an entry's id in Base64, the form that Pulsar's WebSocket service accepts. */
export function writeId([ledger, entry]: Position): string {
  const bytes: number[] = [];
  for (const varint of [LEDGER, ledger, ENTRY, entry]) {
    let bits = BigInt.asUintN(64, varint);
    for (; bits >= 0x80n; bits >>= 7n) bytes.push(Number(bits & 0x7fn) | 0x80);
    bytes.push(Number(bits));
  }
  return toBase64Text(Uint8Array.from(bytes));
}

/** Extracts every `ledger:entry` position from a string that the admin API returned. */
export function parsePositions(text: string = ""): readonly Position[] {
  return Array.from(
    text.matchAll(/(-?[0-9]+):(-?[0-9]+)/g),
    ([, ledger, entry]) => [BigInt(ledger!), BigInt(entry!)],
  );
}

/** True when `a` was written before `b`. */
export function isBefore(a: Position, b: Position): boolean {
  return a[0] < b[0] || (a[0] === b[0] && a[1] < b[1]);
}
