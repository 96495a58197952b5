/**
 * Reads the record batches in the answer to a fetch: checks them, decompresses them, and leaves out aborted
 * transactions.
 *
 * The clients have readers of their own. With that of kafkajs, "worker, empty handlers" of bench/kafka/kafka.bench.ts
 * falls from 83,000 to 54,000 messages a second. It also checks no checksum, so a damaged record would be handled
 * and committed. Both clients can deliver records of aborted transactions, and fail a whole fetch for one
 * unreadable batch.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import type { ConsumerSetup, IncomingRecord, PartitionOffset } from "../client.ts";
import { keyOf } from "./partitions.ts";
import type { Codecs } from "./codecs.ts";
import { RecordCursor } from "./record_cursor.ts";

/** A transaction that was aborted. */
export interface Aborted {
  /** Its producer. */
  readonly producerId: bigint;
  /** Offset of its first record. */
  readonly firstOffset: bigint;
}

/** A batch that cannot be read. */
export interface BatchFault {
  /** First offset of it that is wanted. */
  readonly offset: bigint;
  /** Its last offset; undefined when that cannot be known. */
  readonly lastOffset: bigint | undefined;
  /** Why. */
  readonly reason: string;
  /** Its checksum as it stands there, by which it is known again. */
  readonly mark: number;
  /** True when its checksum was right, so that it will never be read. */
  readonly sound: boolean;
}

/** The records that a fetch returns for a partition. */
export interface FetchedRecords {
  /** The records, in order. */
  readonly records: IncomingRecord[];
  /** Where the partition goes on. */
  readonly next: bigint;
  /** Set when a batch cannot be read; nothing behind it was. */
  readonly fault?: BatchFault;
}

/** Bytes of a partition, as a fetch returns them. */
export interface RawRecords {
  /** The batches; the last one may be cut off. */
  readonly bytes: Buffer;
  /** Transactions that were aborted and have records in it, in any order. */
  readonly aborted: readonly Aborted[];
  /** True when the broker itself could not read what is there. */
  readonly corrupt: boolean;
}

// Where the fields of a batch are. The checksum covers what is behind it.
const LENGTH = 8;
const COUNTED = 12;
const MAGIC = 16;
const CRC = 17;
const ATTRIBUTES = 21;
const LAST_DELTA = 23;
const BASE_TIMESTAMP = 27;
const MAX_TIMESTAMP = 35;
const PRODUCER = 43;
const COUNT = 57;
const RECORDS = 61;

const FORMAT = 2;
const CODEC = 0b111;
const LOG_APPEND_TIME = 0b1000;
const TRANSACTIONAL = 0b1_0000;
const CONTROL = 0b10_0000;
/** Kind of a marker at the end of a transaction. */
const ABORT = 0;

/**
 * Reads fetched batches for a peek, which cannot wait for a repair.
 *
 * @throws {Error} when the first one cannot be read, since no record would mean that there is none.
 */
export function peekBatches(
  from: PartitionOffset,
  raw: RawRecords,
  codecs: Codecs,
): FetchedRecords {
  const read = readBatches(from, raw, codecs);
  if (read.fault === undefined || read.next > from.offset) return read;
  const place = `offset ${from.offset} of partition ${from.partition} of '${from.topic}'`;
  throw new Error(`the batch at ${place} cannot be read: ${read.fault.reason}`);
}

/**
 * Reads fetched batches.
 *
 * @param from The partition, and from where on records are wanted.
 * @param raw The fetched bytes.
 * @param codecs The codecs.
 * @param known A batch that could not be read before: it is not decompressed again, since what fails
 * there leaves memory behind.
 */
export function readBatches(
  from: PartitionOffset,
  { bytes, aborted, corrupt }: RawRecords,
  codecs: Codecs,
  known?: BatchFault,
): FetchedRecords {
  const records: IncomingRecord[] = [];
  let next = from.offset;
  let sound = false;
  const faulty = (reason: string, mark = -1, lastOffset?: bigint): FetchedRecords => ({
    records,
    next,
    fault: { offset: next, lastOffset, reason, mark, sound },
  });
  if (corrupt) return faulty("the broker finds it corrupt");
  const still = [...aborted].sort((a, b) => a.firstOffset < b.firstOffset ? -1 : 1);
  const open = new Set<bigint>();
  for (let at = 0; at + RECORDS <= bytes.length;) {
    const length = bytes.readInt32BE(at + LENGTH);
    const end = at + COUNTED + length;
    if (length < RECORDS - COUNTED || (at === 0 && end > bytes.length)) {
      return faulty(`it says that it has ${length} bytes, and ${bytes.length - at} came`);
    }
    if (end > bytes.length) break;
    const batch = bytes.subarray(at, end);
    at = end;
    const first = batch.readBigInt64BE(0);
    const last = first + BigInt(batch.readInt32BE(LAST_DELTA));
    const mark = batch.readUInt32BE(CRC);
    if (last < next) continue;
    sound = false;
    try {
      assertSound(batch, mark, codecs);
      sound = true;
      if (known?.sound && known.mark === mark && known.offset === next) {
        return { records, next, fault: known };
      }
      while (still[0] !== undefined && still[0].firstOffset <= last) {
        open.add(still.shift()!.producerId);
      }
      const attributes = batch.readInt16BE(ATTRIBUTES);
      const producerId = batch.readBigInt64BE(PRODUCER);
      if ((attributes & CONTROL) !== 0) {
        if (kindOf(batch) === ABORT) open.delete(producerId);
      } else if ((attributes & TRANSACTIONAL) === 0 || !open.has(producerId)) {
        for (const record of recordsOf(from, batch, codecs)) {
          if (record.offset >= from.offset) records.push(record);
        }
      }
      next = last + 1n;
    } catch (error) {
      return faulty((error as Error).message, mark, last >= first ? last : undefined);
    }
  }
  return { records, next };
}

function assertSound(batch: Buffer, crc: number, codecs: Codecs): void {
  const magic = batch.readInt8(MAGIC);
  if (magic !== FORMAT) {
    throw new Error(`it has the record format ${magic}, only ${FORMAT} is known`);
  }
  const counted = codecs.crc32c(batch.subarray(ATTRIBUTES));
  if (counted !== crc) throw new Error(`its checksum is ${crc}, that of its bytes is ${counted}`);
}

/** Kind of a marker: behind a version of two bytes. */
function kindOf(batch: Buffer): number {
  const cursor = new RecordCursor(batch, RECORDS);
  cursor.varint();
  cursor.skip(1);
  cursor.varint();
  cursor.varint();
  return cursor.bytes()?.readInt16BE(2) ?? -1;
}

/** All records of a batch, or none: it throws when any of them cannot be read. */
function recordsOf(
  { topic, partition }: PartitionOffset,
  batch: Buffer,
  codecs: Codecs,
): IncomingRecord[] {
  const attributes = batch.readInt16BE(ATTRIBUTES);
  const first = batch.readBigInt64BE(0);
  const firstMs = Number(batch.readBigInt64BE(BASE_TIMESTAMP));
  const brokerMs = (attributes & LOG_APPEND_TIME) === 0
    ? undefined
    : Number(batch.readBigInt64BE(MAX_TIMESTAMP));
  const count = batch.readInt32BE(COUNT);
  const cursor = cursorOf(batch, attributes & CODEC, codecs);
  const records: IncomingRecord[] = [];
  for (let index = 0; index < count; index++) {
    const length = cursor.varint();
    const end = cursor.at + length;
    cursor.skip(1);
    const deltaMs = cursor.varint();
    const offset = first + BigInt(cursor.varint());
    const key = cursor.bytes();
    const value = cursor.bytes();
    const headers = cursor.headers();
    if (cursor.at !== end) throw new Error(`record ${index} of it is not ${length} bytes long`);
    const timestampMs = brokerMs ?? firstMs + deltaMs;
    records.push({ topic, partition, offset, key, value, headers, timestampMs });
  }
  if (!cursor.ended) throw new Error(`it has more bytes than its ${count} records need`);
  return records;
}

function cursorOf(batch: Buffer, number: number, codecs: Codecs): RecordCursor {
  if (number === 0) return new RecordCursor(batch, RECORDS);
  const codec = codecs.byNumber.get(number);
  if (codec === undefined) {
    throw new Error(`it is compressed in a way that is not known, number ${number}`);
  }
  return new RecordCursor(codec.decompress(batch.subarray(RECORDS)), 0);
}

/** Wait before a batch that could not be read is fetched again, in milliseconds. */
export const LOOK_INTERVAL_MS = 15_000;

/**
 * Reads the batches of one group member. A batch that cannot be read blocks its own partition and causes
 * one warning. The member fetches it again at intervals, because an operator may delete it.
 */
export class BatchReader {
  readonly #setup: Pick<ConsumerSetup, "groupId" | "events">;
  readonly #codecs: Codecs;
  readonly #faults: Map<string, BatchFault> = new Map();

  constructor(setup: Pick<ConsumerSetup, "groupId" | "events">, codecs: Codecs) {
    this.#setup = setup;
    this.#codecs = codecs;
  }

  /**
   * Reads the fetched batches of a partition.
   *
   * @returns The records; `blocked` when the first batch of it cannot be read, so that fetching again is of no use
   * for now.
   */
  read(from: PartitionOffset, raw: RawRecords): FetchedRecords & { readonly blocked: boolean } {
    const key = keyOf(from);
    const before = this.#faults.get(key);
    const read = readBatches(from, raw, this.#codecs, before);
    const { fault, next } = read;
    const blocked = fault !== undefined && next === from.offset;
    if (!blocked) this.#faults.delete(key);
    else if (before?.offset !== fault.offset || before.mark !== fault.mark) {
      this.#faults.set(key, fault);
      this.#setup.events.undecodable?.(from, faultText(from, fault, this.#setup.groupId));
    }
    return { ...read, blocked };
  }
}

function faultText(
  { topic, partition }: PartitionOffset,
  fault: BatchFault,
  group: string,
): string {
  const { offset, lastOffset, reason } = fault;
  const place = `offset ${offset} of partition ${partition} of '${topic}'`;
  const until = lastOffset === undefined ? "" : `, in a batch up to offset ${lastOffset}`;
  const behind = lastOffset === undefined ? "behind the batch" : `to ${lastOffset + 1n}`;
  return `Cannot read ${place}${until}: ${reason}; the partition waits there, and the others ` +
    `continue. To skip the batch, stop the workers of the group '${group}' and set its committed ` +
    `offset ${behind} (kafka-consumer-groups --reset-offsets), or delete the records before it ` +
    "(kafka-delete-records), which a running worker notices";
}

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
 * Takes the records out of the answer to a fetch, so that the client decodes only the rest.
 *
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
