/**
 * Reads and writes message ids. An id is a Protocol Buffers message of integer fields.
 *
 * @module
 */

import { toBase64Text } from "@bq/core/transport";

/** The place of an entry in its partition. All messages of a batch share one entry. */
export type Position = readonly [ledger: bigint, entry: bigint];

/** The place of a message in a batch of another publisher. */
export interface BatchMember {
  /** The same for all messages of the batch. */
  readonly entry: string;
  readonly index: number;
  readonly size: number;
}

/** The content of an id. */
export interface MessageId {
  readonly partition: bigint;
  readonly position: Position;
  /** Undefined for a message that has an entry to itself. */
  readonly batch: BatchMember | undefined;
  /** True when the message was put together from several entries. */
  readonly chunked: boolean;
}

/** Where the broker has stored a message. */
export interface Receipt {
  readonly ledger: number;
  /** 0 for the first one of a ledger, as in a topic that was just created. */
  readonly entry: number;
  /** Negative in a topic without partitions. */
  readonly partition: number;
}

/** The tags of the fields. */
const LEDGER = 0x08n;
const ENTRY = 0x10n;
const PARTITION = 0x18n;
const BATCH_INDEX = 0x20n;
const BATCH_SIZE = 0x30n;
const FIRST_CHUNK = 0x3an;

/** Reads an id. */
export function readId(bytes: Uint8Array): MessageId {
  const numbers: bigint[] = [];
  let [value, shift] = [0n, 0n];
  for (const byte of bytes) {
    value |= BigInt(byte & 0x7f) << shift;
    shift += 7n;
    if (byte >= 0x80) continue;
    numbers.push(BigInt.asIntN(64, value));
    value = shift = 0n;
  }
  const field = (tag: bigint): bigint =>
    numbers.find((_, at) => at % 2 === 1 && numbers[at - 1] === tag) ?? 0n;
  const position = [field(LEDGER), field(ENTRY)] as const;
  const size = Number(field(BATCH_SIZE));
  const batch = size > 1
    ? { entry: [field(PARTITION), ...position].join(":"), index: Number(field(BATCH_INDEX)), size }
    : undefined;
  return { partition: field(PARTITION), position, batch, chunked: field(FIRST_CHUNK) > 0n };
}

/** Reads the id in a confirmation. Every message passes here, so it reads only the first three fields. */
export function readReceipt(base64: string): Receipt {
  const bytes = atob(base64);
  let at = 0;
  const field = (tag: number): number => {
    if (bytes.charCodeAt(at++) !== tag) return -1;
    let value = 0;
    for (let factor = 1; at < bytes.length; factor *= 0x80) {
      const byte = bytes.charCodeAt(at++);
      value += (byte & 0x7f) * factor;
      if (byte < 0x80) break;
    }
    return value;
  };
  const ledger = field(Number(LEDGER));
  const entry = field(Number(ENTRY));
  const partition = field(Number(PARTITION));
  // A negative number is written as a very large one.
  return { ledger, entry, partition: partition < 2 ** 31 ? partition : -1 };
}

/** Writes the id of an entry, in Base64 as the WebSocket service takes it. */
export function writeId([ledger, entry]: Position): string {
  const bytes: number[] = [];
  for (const number of [LEDGER, ledger, ENTRY, entry]) {
    let rest = BigInt.asUintN(64, number);
    for (; rest >= 0x80n; rest >>= 7n) bytes.push(Number(rest & 0x7fn) | 0x80);
    bytes.push(Number(rest));
  }
  return toBase64Text(Uint8Array.from(bytes));
}

/** Finds the positions in a text of the HTTP interface, where they have the form `ledger:entry`. */
export function positionsIn(text: string = ""): readonly Position[] {
  return Array.from(
    text.matchAll(/(-?[0-9]+):(-?[0-9]+)/g),
    ([, ledger, entry]) => [BigInt(ledger!), BigInt(entry!)],
  );
}

/** True when `a` was written before `b`. */
export function isBefore(a: Position, b: Position): boolean {
  return a[0] < b[0] || (a[0] === b[0] && a[1] < b[1]);
}
