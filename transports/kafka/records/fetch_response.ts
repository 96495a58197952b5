/**
 * Takes the records out of the answer to a fetch, so that a client reads everything of it but them. The
 * versions 4 to 18 of the answer are known; a client reads any other whole, by itself.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import type { Aborted, RawRecords } from "./batches.ts";

/** An answer in two parts. */
export interface SplitFetch {
  /** The answer without any record. */
  readonly rest: Buffer;
  /** The records taken out, in the order of the answer's partitions. */
  readonly partitions: readonly RawRecords[];
}

const MIN_VERSION = 4;
const MAX_VERSION = 18;
/** From this version on there is the first offset of the log. */
const LOG_START = 5;
/** A session, and an error of the whole. */
const SESSIONS = 7;
/** The replica to read from. */
const REPLICAS = 11;
/** Lengths are of one byte or more, and every part may end with more. */
const FLEXIBLE = 12;
/** Topics are named by number. */
const TOPIC_IDS = 13;
/** The broker's answer for a batch that it cannot read. */
const CORRUPT = 2;
const NOTHING = Buffer.alloc(0);

/**
 * Splits an answer.
 *
 * @param version Its version.
 * @param answer The answer, without its header.
 * @returns Undefined when the version is not known.
 */
export function splitFetch(version: number, answer: Buffer): SplitFetch | undefined {
  if (version < MIN_VERSION || version > MAX_VERSION) return undefined;
  const flexible = version >= FLEXIBLE;
  const cursor = new AnswerCursor(answer, flexible);
  const partitions: RawRecords[] = [];
  cursor.skip(version >= SESSIONS ? 10 : 4);
  for (let topics = cursor.length(4); topics > 0; topics--) {
    if (version >= TOPIC_IDS) cursor.skip(16);
    else cursor.skip(Math.max(0, cursor.length(2)));
    for (let count = cursor.length(4); count > 0; count--) {
      partitions.push(partitionOf(cursor, version));
      cursor.tags();
    }
    cursor.tags();
  }
  return { rest: cursor.rest(), partitions };
}

function partitionOf(cursor: AnswerCursor, version: number): RawRecords {
  cursor.skip(4);
  const corrupt = cursor.isError(CORRUPT);
  cursor.skip(version >= LOG_START ? 24 : 16);
  const aborted: Aborted[] = [];
  for (let count = cursor.length(4); count > 0; count--) {
    aborted.push({ producerId: cursor.int64(), firstOffset: cursor.int64() });
    cursor.tags();
  }
  if (version >= REPLICAS) cursor.skip(4);
  return { bytes: cursor.takeRecords(), aborted, corrupt };
}

/** Walks through an answer and collects what is to stay of it. */
class AnswerCursor {
  readonly #data: Buffer;
  readonly #flexible: boolean;
  readonly #kept: Buffer[] = [];
  #keptTo = 0;
  #at = 0;

  constructor(data: Buffer, flexible: boolean) {
    this.#data = data;
    this.#flexible = flexible;
  }

  skip(count: number): void {
    this.#at += count;
  }

  int64(): bigint {
    const value = this.#data.readBigInt64BE(this.#at);
    this.#at += 8;
    return value;
  }

  /** A length, of so many bytes before the flexible versions; -1 is none. */
  length(size: 2 | 4): number {
    if (this.#flexible) return this.#uvarint() - 1;
    const value = size === 2 ? this.#data.readInt16BE(this.#at) : this.#data.readInt32BE(this.#at);
    this.#at += size;
    return value;
  }

  /** Returns true when there is this error, which is taken out then. */
  isError(code: number): boolean {
    const found = this.#data.readInt16BE(this.#at) === code;
    if (found) this.#replace(2, Buffer.alloc(2));
    else this.#at += 2;
    return found;
  }

  tags(): void {
    if (!this.#flexible) return;
    for (let count = this.#uvarint(); count > 0; count--) {
      this.#uvarint();
      this.skip(this.#uvarint());
    }
  }

  takeRecords(): Buffer {
    const start = this.#at;
    const length = this.length(4);
    if (length <= 0) return NOTHING;
    const records = this.#data.subarray(this.#at, this.#at + length);
    const whole = this.#at - start + length;
    this.#at = start;
    this.#replace(whole, this.#flexible ? Buffer.from([1]) : Buffer.alloc(4));
    return records;
  }

  rest(): Buffer {
    this.#kept.push(this.#data.subarray(this.#keptTo));
    return Buffer.concat(this.#kept);
  }

  #replace(length: number, by: Buffer): void {
    this.#kept.push(this.#data.subarray(this.#keptTo, this.#at), by);
    this.#at += length;
    this.#keptTo = this.#at;
  }

  #uvarint(): number {
    let value = 0;
    for (let shift = 0;; shift += 7) {
      const byte = this.#data.readUInt8(this.#at++);
      value += (byte & 127) * 2 ** shift;
      if (byte < 128) return value;
    }
  }
}
