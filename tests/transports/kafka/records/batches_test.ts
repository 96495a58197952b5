/**
 * Batches as a fetch returns them: the wanted records, the next offset, the faults.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { createRecordsBatch } from "@platformatic/kafka";
import { fieldText } from "../../../fixtures/bytes.ts";
import {
  type Aborted,
  type RawRecords,
  readBatches,
} from "../../../../transports/kafka/records/batches.ts";
import { type Codecs, loadCodecs } from "../../../../transports/kafka/records/codecs.ts";
import { test } from "../../../fixtures/harness.ts";
import { FIELDS } from "../segment.ts";

const codecs = await loadCodecs();
const ABORT = 0;
const COMMIT = 1;

interface Made {
  readonly at: number;
  readonly values: readonly string[];
  readonly compression?: string;
  readonly producerId?: number;
  /** Bits that are set beside those of the client. */
  readonly bits?: number;
}

/** A batch as a client writes it, at its place in the log. */
function batch({ at, values, compression = "none", producerId, bits = 0 }: Made): Buffer {
  const messages = values.map((value) => ({
    topic: "orders",
    partition: 0,
    key: Buffer.from(`key of ${value}`),
    value: Buffer.from(value),
    timestamp: 1_760_000_000_123n,
    headers: new Map([[Buffer.from("näme"), Buffer.from("välue")]]),
  }));
  const options = producerId === undefined
    ? { compression }
    : { compression, transactionalId: "one", producerId: BigInt(producerId) };
  const bytes = Buffer.from(createRecordsBatch(messages as never, options as never).buffer);
  bytes.writeBigInt64BE(BigInt(at));
  if (bits !== 0) set(bytes, bytes.readInt16BE(FIELDS.attributes) | bits);
  return bytes;
}

function set(bytes: Buffer, attributes: number): void {
  bytes.writeInt16BE(attributes, FIELDS.attributes);
  bytes.writeUInt32BE(codecs.crc32c(bytes.subarray(FIELDS.attributes)), FIELDS.crc);
}

/** The marker at the end of a transaction. */
function marker(at: number, producerId: number, kind: number): Buffer {
  const key = Buffer.from([0, 0, 0, kind]);
  const value = Buffer.alloc(6);
  const messages = [{ topic: "orders", partition: 0, key, value, timestamp: 1n }];
  const options = { transactionalId: "one", producerId: BigInt(producerId) };
  const bytes = Buffer.from(createRecordsBatch(messages as never, options as never).buffer);
  bytes.writeBigInt64BE(BigInt(at));
  set(bytes, bytes.readInt16BE(FIELDS.attributes) | 0b10_0000);
  return bytes;
}

function raw(
  batches: readonly Buffer[],
  aborted: readonly (readonly [number, number])[] = [],
): RawRecords {
  return {
    bytes: Buffer.concat(batches),
    aborted: aborted.map(([producerId, firstOffset]): Aborted => ({
      producerId: BigInt(producerId),
      firstOffset: BigInt(firstOffset),
    })),
    corrupt: false,
  };
}

function from(offset: number): { topic: string; partition: number; offset: bigint } {
  return { topic: "orders", partition: 0, offset: BigInt(offset) };
}

/** The values that are read of a batch, and where the partition goes on. */
function read(
  offset: number,
  given: RawRecords,
  with_: Codecs = codecs,
): [string[], bigint, string?] {
  const { records, next, fault } = readBatches(from(offset), given, with_);
  const values = records.map(({ value }) => fieldText(value));
  return fault === undefined ? [values, next] : [values, next, fault.reason];
}

test("a record is read with everything that it has", () => {
  const { records } = readBatches(from(5), raw([batch({ at: 5, values: ["a", ""] })]), codecs);
  const [first, second] = records;
  assert.deepEqual(
    { ...first!, key: fieldText(first!.key), value: fieldText(first!.value) },
    {
      topic: "orders",
      partition: 0,
      offset: 5n,
      key: "key of a",
      value: "a",
      headers: [["näme", Buffer.from("välue")]],
      timestampMs: 1_760_000_000_123,
    },
  );
  assert.equal(second!.offset, 6n);
  assert.equal(second!.value?.length, 0);
});

test("records before the offset are skipped, and a truncated batch is read later", () => {
  const whole = [
    batch({ at: 0, values: ["a", "b"] }),
    batch({ at: 2, values: ["c", "d", "e"], compression: "lz4" }),
    batch({ at: 5, values: ["f"] }),
  ];
  assert.deepEqual(read(3, raw(whole)), [["d", "e", "f"], 6n]);
  const { bytes, ...rest } = raw(whole);
  assert.deepEqual(read(0, { ...rest, bytes: bytes.subarray(0, -1) }), [
    ["a", "b", "c", "d", "e"],
    5n,
  ]);
  assert.deepEqual(read(0, raw([])), [[], 0n]);
});

test("a gap that compaction left is gone over", () => {
  const gap = batch({ at: 0, values: ["a"] });
  // Its last offset was 9.
  gap.writeInt32BE(9, 23);
  set(gap, 0);
  assert.deepEqual(read(0, raw([gap])), [["a"], 10n]);
  assert.deepEqual(read(4, raw([gap])), [[], 10n]);
});

test("aborted transactions are left out by their own producer, markers always", () => {
  const log = [
    batch({ at: 0, values: ["x1"], producerId: 1 }),
    batch({ at: 1, values: ["y1"], producerId: 2 }),
    batch({ at: 2, values: ["x2"], producerId: 1 }),
    marker(3, 1, ABORT),
    batch({ at: 4, values: ["x3"], producerId: 1 }),
    batch({ at: 5, values: ["plain"] }),
    marker(6, 2, COMMIT),
    marker(7, 1, COMMIT),
    batch({ at: 8, values: ["y2", "y3"], producerId: 2 }),
    marker(10, 2, ABORT),
  ];
  const aborted = [[2, 8], [1, 0]] as const;
  assert.deepEqual(read(0, raw(log, aborted)), [["y1", "x3", "plain"], 11n]);
  // In the midst of one that was aborted, and without its beginning.
  assert.deepEqual(read(2, raw(log.slice(2), aborted)), [["x3", "plain"], 11n]);
  // A fetch that ends in it.
  assert.deepEqual(read(0, raw(log.slice(0, 3), [[1, 0]])), [["y1"], 3n]);
  // Two that began before what was asked for.
  assert.deepEqual(
    read(2, raw([log[2]!, batch({ at: 3, values: ["y"], producerId: 2 })], [[1, 0], [2, 1]])),
    [[], 4n],
  );
});

test("a broken batch is reported, and the records before it are read", () => {
  const good = batch({ at: 0, values: ["a"] });
  const spoiled = (change: (bytes: Buffer) => void, sound: boolean = true): RawRecords => {
    const bytes = batch({ at: 1, values: ["b", "c"] });
    change(bytes);
    if (sound) set(bytes, bytes.readInt16BE(FIELDS.attributes));
    return raw([good, bytes]);
  };
  const cases: [RawRecords, RegExp][] = [
    [
      spoiled((bytes) => bytes.writeUInt32BE(1, FIELDS.crc), false),
      /the batch's stored checksum is 1, but the computed/,
    ],
    [
      spoiled((bytes) => bytes.writeInt8(1, 16)),
      /the batch uses record format 1, but only format 2 is supported/,
    ],
    [
      spoiled((bytes) => bytes.writeInt16BE(7, FIELDS.attributes)),
      /unknown compression codec, number 7/,
    ],
    [spoiled((bytes) => bytes.writeInt32BE(3, FIELDS.count)), /a record in the batch is truncated/],
    [spoiled((bytes) => bytes.writeInt32BE(1, FIELDS.count)), /extra bytes after its 1 records/],
    [
      spoiled((bytes) => bytes.writeUInt8(2, FIELDS.records)),
      /record 0 of the batch does not match its declared length of 1 bytes/,
    ],
    [spoiled((bytes) => bytes.writeInt32BE(3, 8), false), /the batch declares a length of 3 bytes/],
  ];
  for (const [given, said] of cases) {
    const [values, next, reason] = read(0, given);
    assert.deepEqual([values, next], [["a"], 1n]);
    assert.match(reason ?? "", said);
  }
  const lies = batch({ at: 1, values: ["b"] });
  lies.writeInt32BE(1_000_000, 8);
  assert.match(
    read(1, raw([lies]))[2] ?? "",
    /the batch declares a length of 1000000 bytes, but \d+ bytes arrived/,
  );
  assert.match(
    read(1, { ...raw([]), corrupt: true })[2] ?? "",
    /the broker reported the batch as corrupt/,
  );
});

test("a batch that did not decompress is not decompressed again, one with a wrong checksum is looked at", () => {
  let tried = 0;
  const failing = {
    ...codecs,
    byNumber: new Map([[1, {
      compress: (data: Buffer) => data,
      decompress: (): Buffer => {
        tried++;
        throw new Error("broken");
      },
    }]]),
  };
  const given = raw([batch({ at: 0, values: ["a"], compression: "gzip" })]);
  const { fault } = readBatches(from(0), given, failing);
  assert.equal(readBatches(from(0), given, failing, fault).fault, fault);
  assert.equal(tried, 1);
  const wrong = Buffer.from(given.bytes);
  wrong.writeUInt8(wrong.at(-1)! ^ 1, wrong.length - 1);
  const first = readBatches(from(0), { ...given, bytes: wrong }, codecs);
  assert.match(first.fault?.reason ?? "", /the batch's stored checksum is/);
  assert.equal(readBatches(from(0), given, codecs, first.fault).records.length, 1);
});
