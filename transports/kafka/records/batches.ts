/**
 * Decodes the record batches in a Kafka fetch response, for both client adapters.
 *
 * 1. `splitFetch` cuts the batches out of the raw response, so the client decodes only the rest.
 * 2. `readBatches` verifies and decompresses the batches, and drops aborted transactions.
 *    `BatchReader` wraps it for a group member, and `peekBatches` for a read outside any group.
 *
 * This replaces the clients' own decoders. With the kafkajs decoder, "worker, empty handlers" in
 * bench/kafka/kafka.bench.ts falls from 83,000 to 54,000 messages a second. It also verifies no
 * checksum, so a damaged record would be handled and committed. Both clients can deliver records of
 * aborted transactions, and both fail a whole fetch because of one unreadable batch.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import type { ConsumerSetup, IncomingRecord, PartitionOffset } from "../client.ts";
import { keyOf } from "./partitions.ts";
import type { Codecs } from "./codecs.ts";
import { RecordCursor } from "./record_cursor.ts";

/** An aborted transaction, as a fetch response lists it. */
export interface Aborted {
  readonly producerId: bigint;
  readonly firstOffset: bigint;
}

/** A batch that cannot be read. */
export interface BatchFault {
  /** The first requested offset that could not be read. */
  readonly offset: bigint;
  /** The batch's last offset, or undefined if it cannot be determined. */
  readonly lastOffset: bigint | undefined;
  readonly reason: string;
  /** The checksum stored in the batch, which identifies it in later fetches; -1 if unknown. */
  readonly crc: number;
  /** True if the checksum matched. The bytes are then intact, so fetching again cannot help. */
  readonly isIntact: boolean;
}

/** The decoded records of one partition in a fetch. */
export interface FetchedRecords {
  readonly records: IncomingRecord[];
  /** The next offset to fetch. */
  readonly next: bigint;
  /** Set if decoding stopped at an unreadable batch. */
  readonly fault?: BatchFault;
}

/** The undecoded data of one partition in a fetch response. */
export interface RawRecords {
  /** The batches. The last one may be truncated. */
  readonly bytes: Buffer;
  /** The aborted transactions that have records in `bytes`, in any order. */
  readonly aborted: readonly Aborted[];
  /** True if the broker itself could not read the data. */
  readonly corrupt: boolean;
}

// Byte positions in a batch's header, which starts with the batch's first offset. The length field
// counts the bytes from `LENGTH_END` on. The _magic_ byte is the format version. The checksum
// covers everything from `ATTRIBUTES_AT` on.
const LENGTH_AT = 8;
const LENGTH_END = 12;
const MAGIC_AT = 16;
const CRC_AT = 17;
const ATTRIBUTES_AT = 21;
const LAST_OFFSET_DELTA_AT = 23;
const BASE_TIMESTAMP_AT = 27;
const MAX_TIMESTAMP_AT = 35;
const PRODUCER_ID_AT = 43;
const RECORD_COUNT_AT = 57;
const HEADER_SIZE = 61;

const SUPPORTED_MAGIC = 2;
// The bits of a batch's attributes.
const CODEC_MASK = 0b111;
const LOG_APPEND_TIME_FLAG = 0b1000;
const TRANSACTIONAL_FLAG = 0b1_0000;
const CONTROL_FLAG = 0b10_0000;
/** A transaction ends with a _marker_ in a control batch. This is the type of an abort marker. */
const ABORT_MARKER = 0;

/**
 * Decodes fetched batches for a peek, which cannot wait for a damaged batch to be repaired.
 *
 * @throws {Error} if the first batch is unreadable. An empty result would mean "no records".
 */
export function peekBatches(
  from: PartitionOffset,
  raw: RawRecords,
  codecs: Codecs,
): FetchedRecords {
  const result = readBatches(from, raw, codecs);
  if (result.fault === undefined || result.next > from.offset) return result;
  const location = `offset ${from.offset} of partition ${from.partition} of '${from.topic}'`;
  throw new Error(`the batch at ${location} cannot be read: ${result.fault.reason}`);
}

/**
 * Decodes one partition's batches, up to the first that cannot be read.
 *
 * @param from The partition, and the first offset to return.
 * @param knownFault The fault of an earlier read. If that batch was intact, it is not decompressed
 *   again, because a failed decompression leaks memory.
 */
export function readBatches(
  from: PartitionOffset,
  { bytes, aborted, corrupt }: RawRecords,
  codecs: Codecs,
  knownFault?: BatchFault,
): FetchedRecords {
  const records: IncomingRecord[] = [];
  let nextOffset = from.offset;
  // Whether the most recently verified batch had the right format and checksum.
  let isIntact = false;
  const stopWithFault = (reason: string, crc = -1, lastOffset?: bigint): FetchedRecords => ({
    records,
    next: nextOffset,
    fault: { offset: nextOffset, lastOffset, reason, crc, isIntact },
  });
  if (corrupt) return stopWithFault("the broker reported the batch as corrupt");
  // A producer is in `abortedProducers` from the first offset of its aborted transaction until the
  // abort marker. Its transactional batches in between are dropped.
  const upcomingAborts = [...aborted].sort((a, b) => a.firstOffset < b.firstOffset ? -1 : 1);
  const abortedProducers = new Set<bigint>();
  for (let start = 0; start + HEADER_SIZE <= bytes.length;) {
    const length = bytes.readInt32BE(start + LENGTH_AT);
    const end = start + LENGTH_END + length;
    // The fetch's size limit may truncate a later batch, but the broker sends the first one whole.
    if (length < HEADER_SIZE - LENGTH_END || (start === 0 && end > bytes.length)) {
      return stopWithFault(
        `the batch declares a length of ${length} bytes, but ${bytes.length - start} bytes arrived`,
      );
    }
    if (end > bytes.length) break;
    const batch = bytes.subarray(start, end);
    start = end;
    const firstOffset = batch.readBigInt64BE(0);
    const lastOffset = firstOffset + BigInt(batch.readInt32BE(LAST_OFFSET_DELTA_AT));
    const crc = batch.readUInt32BE(CRC_AT);
    // Skip a batch that ends before the next wanted offset.
    if (lastOffset < nextOffset) continue;
    isIntact = false;
    try {
      assertIntact(batch, crc, codecs);
      isIntact = true;
      if (knownFault?.isIntact && knownFault.crc === crc && knownFault.offset === nextOffset) {
        return { records, next: nextOffset, fault: knownFault };
      }
      while (upcomingAborts[0] !== undefined && upcomingAborts[0].firstOffset <= lastOffset) {
        abortedProducers.add(upcomingAborts.shift()!.producerId);
      }
      const attributes = batch.readInt16BE(ATTRIBUTES_AT);
      const producerId = batch.readBigInt64BE(PRODUCER_ID_AT);
      if ((attributes & CONTROL_FLAG) !== 0) {
        if (readMarkerType(batch) === ABORT_MARKER) abortedProducers.delete(producerId);
      } else if ((attributes & TRANSACTIONAL_FLAG) === 0 || !abortedProducers.has(producerId)) {
        for (const record of decodeRecords(from, batch, codecs)) {
          if (record.offset >= from.offset) records.push(record);
        }
      }
      nextOffset = lastOffset + 1n;
    } catch (error) {
      return stopWithFault(
        (error as Error).message,
        crc,
        // A damaged header can give a last offset that is below the first.
        lastOffset >= firstOffset ? lastOffset : undefined,
      );
    }
  }
  return { records, next: nextOffset };
}

function assertIntact(batch: Buffer, crc: number, codecs: Codecs): void {
  const magic = batch.readInt8(MAGIC_AT);
  if (magic !== SUPPORTED_MAGIC) {
    throw new Error(
      `the batch uses record format ${magic}, but only format ${SUPPORTED_MAGIC} is supported`,
    );
  }
  const actual = codecs.crc32c(batch.subarray(ATTRIBUTES_AT));
  if (actual !== crc) {
    throw new Error(
      `the batch's stored checksum is ${crc}, but the computed checksum is ${actual}`,
    );
  }
}

/** Returns a control batch's marker type, which follows a two-byte version in the record's key. */
function readMarkerType(batch: Buffer): number {
  const cursor = new RecordCursor(batch, HEADER_SIZE);
  // Skip the record's length, attributes, timestamp delta and offset delta.
  cursor.varint();
  cursor.skip(1);
  cursor.varint();
  cursor.varint();
  return cursor.bytes()?.readInt16BE(2) ?? -1;
}

/** Decodes all records of a batch, or throws if any of them cannot be read. */
function decodeRecords(
  { topic, partition }: PartitionOffset,
  batch: Buffer,
  codecs: Codecs,
): IncomingRecord[] {
  const attributes = batch.readInt16BE(ATTRIBUTES_AT);
  const firstOffset = batch.readBigInt64BE(0);
  const baseTimestampMs = Number(batch.readBigInt64BE(BASE_TIMESTAMP_AT));
  const appendTimeMs = (attributes & LOG_APPEND_TIME_FLAG) === 0
    ? undefined
    : Number(batch.readBigInt64BE(MAX_TIMESTAMP_AT));
  const count = batch.readInt32BE(RECORD_COUNT_AT);
  const cursor = openRecords(batch, attributes & CODEC_MASK, codecs);
  const records: IncomingRecord[] = [];
  for (let index = 0; index < count; index++) {
    const length = cursor.varint();
    const end = cursor.position + length;
    cursor.skip(1); // The record's attributes, which are unused.
    const deltaMs = cursor.varint();
    const offset = firstOffset + BigInt(cursor.varint());
    const key = cursor.bytes();
    const value = cursor.bytes();
    const headers = cursor.headers();
    if (cursor.position !== end) {
      throw new Error(
        `record ${index} of the batch does not match its declared length of ${length} bytes`,
      );
    }
    const timestampMs = appendTimeMs ?? baseTimestampMs + deltaMs;
    records.push({ topic, partition, offset, key, value, headers, timestampMs });
  }
  if (!cursor.ended) throw new Error(`the batch has extra bytes after its ${count} records`);
  return records;
}

/** Returns a cursor at the batch's first record. A `codecId` of 0 means no compression. */
function openRecords(batch: Buffer, codecId: number, codecs: Codecs): RecordCursor {
  if (codecId === 0) return new RecordCursor(batch, HEADER_SIZE);
  const codec = codecs.byNumber.get(codecId);
  if (codec === undefined) {
    throw new Error(`the batch uses an unknown compression codec, number ${codecId}`);
  }
  return new RecordCursor(codec.decompress(batch.subarray(HEADER_SIZE)), 0);
}

/** How long a consumer waits before it fetches an unreadable batch again. */
export const REFETCH_INTERVAL_MS = 15_000;

/**
 * Decodes the batches of one group member. An unreadable batch blocks only its own partition, and
 * causes one warning. The member refetches it periodically, because an operator may delete it.
 */
export class BatchReader {
  readonly #setup: Pick<ConsumerSetup, "groupId" | "events">;
  readonly #codecs: Codecs;
  /** The unreadable batch at which each blocked partition waits, by `keyOf`. */
  readonly #faultsByPartition: Map<string, BatchFault> = new Map();

  constructor(setup: Pick<ConsumerSetup, "groupId" | "events">, codecs: Codecs) {
    this.#setup = setup;
    this.#codecs = codecs;
  }

  /**
   * Decodes a partition's batches. `blocked` is true if the first batch is unreadable, so there is
   * no point in fetching the partition again immediately.
   */
  read(from: PartitionOffset, raw: RawRecords): FetchedRecords & { readonly blocked: boolean } {
    const key = keyOf(from);
    const knownFault = this.#faultsByPartition.get(key);
    const result = readBatches(from, raw, this.#codecs, knownFault);
    const { fault, next } = result;
    const blocked = fault !== undefined && next === from.offset;
    if (!blocked) this.#faultsByPartition.delete(key);
    else if (knownFault?.offset !== fault.offset || knownFault.crc !== fault.crc) {
      this.#faultsByPartition.set(key, fault);
      this.#setup.events.undecodable?.(from, describeFault(from, fault, this.#setup.groupId));
    }
    return { ...result, blocked };
  }
}

function describeFault(
  { topic, partition }: PartitionOffset,
  fault: BatchFault,
  groupId: string,
): string {
  const { offset, lastOffset, reason } = fault;
  const location = `offset ${offset} of partition ${partition} of '${topic}'`;
  const extent = lastOffset === undefined ? "" : `, in a batch up to offset ${lastOffset}`;
  const skipTo = lastOffset === undefined ? "past the batch" : `to ${lastOffset + 1n}`;
  return `Cannot read ${location}${extent}: ${reason}; this partition is blocked, but the other ` +
    `partitions continue. To skip the batch, stop the workers of the group '${groupId}' and set ` +
    `the group's committed offset ${skipTo} (kafka-consumer-groups --reset-offsets). ` +
    "Alternatively, delete the records before that offset (kafka-delete-records), which works " +
    "while the workers are running";
}

/** A fetch response whose record batches have been separated from the rest. */
export interface SplitFetch {
  /** A valid response without any records, for the client to decode. */
  readonly rest: Buffer;
  /** The removed batches, in the order of the response's partitions. */
  readonly partitions: readonly RawRecords[];
}

// The supported versions of the `Fetch` response, and the versions that changed its layout.
const MIN_VERSION = 4;
const MAX_VERSION = 18;
const LOG_START_VERSION = 5;
/** Adds a top-level error code and a session id. */
const SESSIONS_VERSION = 7;
/** Adds the preferred read replica. */
const READ_REPLICA_VERSION = 11;
/** From this version on, lengths are varints, and every structure ends with tagged fields. */
const FLEXIBLE_VERSION = 12;
/** Identifies topics by a 16-byte id instead of a name. */
const TOPIC_IDS_VERSION = 13;
/** The error code with which the broker reports a batch that it cannot read. */
const CORRUPT_MESSAGE = 2;
const NO_BYTES = Buffer.alloc(0);

/**
 * Removes the record batches from a fetch response (given without its header), so that the client
 * decodes only the rest. Returns undefined if the version is not supported.
 */
export function splitFetch(version: number, response: Buffer): SplitFetch | undefined {
  if (version < MIN_VERSION || version > MAX_VERSION) return undefined;
  const isFlexible = version >= FLEXIBLE_VERSION;
  const cursor = new AnswerCursor(response, isFlexible);
  const partitions: RawRecords[] = [];
  // Skip the throttle time (4 bytes) and, if present, the error code (2) and the session id (4).
  cursor.skip(version >= SESSIONS_VERSION ? 10 : 4);
  for (let topicsLeft = cursor.length(4); topicsLeft > 0; topicsLeft--) {
    // Skip the topic's id or name.
    if (version >= TOPIC_IDS_VERSION) cursor.skip(16);
    else cursor.skip(Math.max(0, cursor.length(2)));
    for (let partitionsLeft = cursor.length(4); partitionsLeft > 0; partitionsLeft--) {
      partitions.push(readPartition(cursor, version));
      cursor.tags();
    }
    cursor.tags();
  }
  return { rest: cursor.rest(), partitions };
}

function readPartition(cursor: AnswerCursor, version: number): RawRecords {
  cursor.skip(4); // The partition number.
  // This error is hidden from the client, and `readBatches` reports it for this partition alone.
  const corrupt = cursor.takeError(CORRUPT_MESSAGE);
  // Skip the high watermark, the last stable offset and, if present, the log start offset.
  cursor.skip(version >= LOG_START_VERSION ? 24 : 16);
  const aborted: Aborted[] = [];
  for (let abortsLeft = cursor.length(4); abortsLeft > 0; abortsLeft--) {
    aborted.push({ producerId: cursor.int64(), firstOffset: cursor.int64() });
    cursor.tags();
  }
  if (version >= READ_REPLICA_VERSION) cursor.skip(4);
  return { bytes: cursor.takeRecords(), aborted, corrupt };
}

/** Walks through a fetch response, and builds a copy in which some parts are replaced. */
class AnswerCursor {
  readonly #data: Buffer;
  readonly #isFlexible: boolean;
  /** The pieces of the copy. They stand for the response's bytes before `#copiedUntil`. */
  readonly #pieces: Buffer[] = [];
  #copiedUntil = 0;
  #position = 0;

  constructor(data: Buffer, isFlexible: boolean) {
    this.#data = data;
    this.#isFlexible = isFlexible;
  }

  skip(count: number): void {
    this.#position += count;
  }

  int64(): bigint {
    const value = this.#data.readBigInt64BE(this.#position);
    this.#position += 8;
    return value;
  }

  /** Reads a length, where -1 means null: a varint if flexible, or else `fixedSize` bytes. */
  length(fixedSize: 2 | 4): number {
    if (this.#isFlexible) return this.#readUnsignedVarint() - 1;
    const value = fixedSize === 2
      ? this.#data.readInt16BE(this.#position)
      : this.#data.readInt32BE(this.#position);
    this.#position += fixedSize;
    return value;
  }

  /** Reads an error code. If it is `code`, clears it in the copy and returns true. */
  takeError(code: number): boolean {
    const isMatch = this.#data.readInt16BE(this.#position) === code;
    if (isMatch) this.#replace(2, Buffer.alloc(2));
    else this.#position += 2;
    return isMatch;
  }

  /** Skips the tagged fields at the end of a structure. */
  tags(): void {
    if (!this.#isFlexible) return;
    for (let count = this.#readUnsignedVarint(); count > 0; count--) {
      this.#readUnsignedVarint(); // The tag, which is followed by the field's size and data.
      this.skip(this.#readUnsignedVarint());
    }
  }

  /** Returns a partition's batches, and leaves an empty field in the copy. */
  takeRecords(): Buffer {
    const start = this.#position;
    const length = this.length(4);
    if (length <= 0) return NO_BYTES;
    const records = this.#data.subarray(this.#position, this.#position + length);
    const fieldSize = this.#position - start + length;
    this.#position = start;
    // A flexible version stores a length plus one, so both alternatives encode a length of 0.
    this.#replace(fieldSize, this.#isFlexible ? Buffer.from([1]) : Buffer.alloc(4));
    return records;
  }

  /** Completes the copy and returns it. */
  rest(): Buffer {
    this.#pieces.push(this.#data.subarray(this.#copiedUntil));
    return Buffer.concat(this.#pieces);
  }

  #replace(length: number, replacement: Buffer): void {
    this.#pieces.push(this.#data.subarray(this.#copiedUntil, this.#position), replacement);
    this.#position += length;
    this.#copiedUntil = this.#position;
  }

  #readUnsignedVarint(): number {
    let value = 0;
    for (let shift = 0;; shift += 7) {
      const byte = this.#data.readUInt8(this.#position++);
      value += (byte & 127) * 2 ** shift;
      if (byte < 128) return value;
    }
  }
}
