/**
 * Tests `readBatches()` (`transports/kafka/records/batches.ts`), which decodes the record batches
 * of a fetch. It returns the records, the `next` offset to fetch, and a _fault_ if it stopped at an
 * unreadable batch. A _marker_ is the control record that commits or aborts a transaction.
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
import { loadCodecs } from "../../../../transports/kafka/records/codecs.ts";
import { test } from "../../../fixtures/harness.ts";
import { FIELDS } from "../segment.ts";

const codecs = await loadCodecs();
const ABORT = 0;
const COMMIT = 1;
const CONTROL_FLAG = 0b10_0000;
// The byte positions of the header fields that `FIELDS` does not list.
const LENGTH_AT = 8;
const FORMAT_AT = 16;
const LAST_OFFSET_DELTA_AT = 23;

interface BatchOptions {
  /** The batch's first offset. */
  readonly at: number;
  readonly values: readonly string[];
  readonly compression?: string;
  /** If set, the batch belongs to a transaction of this producer. */
  readonly producerId?: number;
}

/** Encodes a batch with `@platformatic/kafka`. */
function batch({ at, values, compression = "none", producerId }: BatchOptions): Buffer {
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
  return bytes;
}

function setAttributesAndChecksum(bytes: Buffer, attributes: number): void {
  bytes.writeInt16BE(attributes, FIELDS.attributes);
  bytes.writeUInt32BE(codecs.crc32c(bytes.subarray(FIELDS.attributes)), FIELDS.crc);
}

/** Encodes the marker that ends a producer's transaction. */
function marker(
  { at, producerId, kind }: { at: number; producerId: number; kind: number },
): Buffer {
  const key = Buffer.from([0, 0, 0, kind]);
  const value = Buffer.alloc(6);
  const messages = [{ topic: "orders", partition: 0, key, value, timestamp: 1n }];
  const options = { transactionalId: "one", producerId: BigInt(producerId) };
  const bytes = Buffer.from(createRecordsBatch(messages as never, options as never).buffer);
  bytes.writeBigInt64BE(BigInt(at));
  setAttributesAndChecksum(bytes, bytes.readInt16BE(FIELDS.attributes) | CONTROL_FLAG);
  return bytes;
}

function fetched(batches: readonly Buffer[], aborted: readonly Aborted[] = []): RawRecords {
  return { bytes: Buffer.concat(batches), aborted, corrupt: false };
}

function from(offset: number): { topic: string; partition: number; offset: bigint } {
  return { topic: "orders", partition: 0, offset: BigInt(offset) };
}

/** Calls `readBatches()`. Returns the values as text, and the reason of any fault. */
function readFrom(
  offset: number,
  data: RawRecords,
): { values: string[]; next: bigint; fault?: string } {
  const { records, next, fault } = readBatches(from(offset), data, codecs);
  const values = records.map(({ value }) => fieldText(value));
  return fault === undefined ? { values, next } : { values, next, fault: fault.reason };
}

test("readBatches() decodes a record's offset, key, value, headers and timestamp", () => {
  const { records } = readBatches(from(5), fetched([batch({ at: 5, values: ["a", ""] })]), codecs);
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

const THREE_BATCHES = [
  batch({ at: 0, values: ["a", "b"] }),
  batch({ at: 2, values: ["c", "d", "e"], compression: "lz4" }),
  batch({ at: 5, values: ["f"] }),
];

test("records before the requested offset are skipped, even within a compressed batch", () => {
  assert.deepEqual(readFrom(3, fetched(THREE_BATCHES)), { values: ["d", "e", "f"], next: 6n });
});

test("a truncated last batch is left for the next fetch", () => {
  const whole = fetched(THREE_BATCHES);
  const truncated = { ...whole, bytes: whole.bytes.subarray(0, -1) };
  assert.deepEqual(readFrom(0, truncated), { values: ["a", "b", "c", "d", "e"], next: 5n });
});

test("an empty fetch does not advance the next offset", () => {
  assert.deepEqual(readFrom(0, fetched([])), { values: [], next: 0n });
});

test("the next offset skips the records that compaction removed from a batch", () => {
  const compacted = batch({ at: 0, values: ["a"] });
  // The batch originally had offsets 0 to 9.
  compacted.writeInt32BE(9, LAST_OFFSET_DELTA_AT);
  setAttributesAndChecksum(compacted, 0);
  assert.deepEqual(readFrom(0, fetched([compacted])), { values: ["a"], next: 10n });
  assert.deepEqual(readFrom(4, fetched([compacted])), { values: [], next: 10n });
});

/** Producer 1 aborts x1 and x2, and commits x3. Producer 2 commits y1, and aborts y2 and y3. */
const TRANSACTIONS = [
  batch({ at: 0, values: ["x1"], producerId: 1 }),
  batch({ at: 1, values: ["y1"], producerId: 2 }),
  batch({ at: 2, values: ["x2"], producerId: 1 }),
  marker({ at: 3, producerId: 1, kind: ABORT }),
  batch({ at: 4, values: ["x3"], producerId: 1 }),
  batch({ at: 5, values: ["plain"] }),
  marker({ at: 6, producerId: 2, kind: COMMIT }),
  marker({ at: 7, producerId: 1, kind: COMMIT }),
  batch({ at: 8, values: ["y2", "y3"], producerId: 2 }),
  marker({ at: 10, producerId: 2, kind: ABORT }),
];
const ABORTED_X: Aborted = { producerId: 1n, firstOffset: 0n };
const ABORTED_Y: Aborted = { producerId: 2n, firstOffset: 8n };

test("markers and aborted records are dropped, but not another producer's records between them", () => {
  const data = fetched(TRANSACTIONS, [ABORTED_Y, ABORTED_X]);
  assert.deepEqual(readFrom(0, data), { values: ["y1", "x3", "plain"], next: 11n });
});

test("a fetch that starts inside an aborted transaction drops that transaction's records", () => {
  const data = fetched(TRANSACTIONS.slice(2), [ABORTED_Y, ABORTED_X]);
  assert.deepEqual(readFrom(2, data), { values: ["x3", "plain"], next: 11n });
});

test("a fetch that ends inside an aborted transaction drops that transaction's records", () => {
  const data = fetched(TRANSACTIONS.slice(0, 3), [ABORTED_X]);
  assert.deepEqual(readFrom(0, data), { values: ["y1"], next: 3n });
});

test("a fetch that starts inside two aborted transactions drops the records of both", () => {
  const data = fetched(
    [TRANSACTIONS[2]!, batch({ at: 3, values: ["y"], producerId: 2 })],
    [ABORTED_X, { producerId: 2n, firstOffset: 1n }],
  );
  assert.deepEqual(readFrom(2, data), { values: [], next: 4n });
});

interface Corruption {
  readonly what: string;
  corrupt(bytes: Buffer): void;
  /** Whether the checksum is recomputed afterwards. The default is true. */
  readonly fixesChecksum?: boolean;
  readonly reason: RegExp;
}

const CORRUPTIONS: readonly Corruption[] = [
  {
    what: "a wrong checksum",
    corrupt: (bytes) => bytes.writeUInt32BE(1, FIELDS.crc),
    fixesChecksum: false,
    reason: /the batch's stored checksum is 1, but the computed/,
  },
  {
    what: "an old record format",
    corrupt: (bytes) => bytes.writeInt8(1, FORMAT_AT),
    reason: /the batch uses record format 1, but only format 2 is supported/,
  },
  {
    what: "an unknown codec",
    corrupt: (bytes) => bytes.writeInt16BE(7, FIELDS.attributes),
    reason: /unknown compression codec, number 7/,
  },
  {
    what: "too high a record count",
    corrupt: (bytes) => bytes.writeInt32BE(3, FIELDS.count),
    reason: /a record in the batch is truncated/,
  },
  {
    what: "too low a record count",
    corrupt: (bytes) => bytes.writeInt32BE(1, FIELDS.count),
    reason: /extra bytes after its 1 records/,
  },
  {
    what: "a wrong record length",
    corrupt: (bytes) => bytes.writeUInt8(2, FIELDS.records),
    // The length is a zigzag varint, in which 2 encodes 1.
    reason: /record 0 of the batch does not match its declared length of 1 bytes/,
  },
  {
    what: "a length shorter than its header",
    corrupt: (bytes) => bytes.writeInt32BE(3, LENGTH_AT),
    fixesChecksum: false,
    reason: /the batch declares a length of 3 bytes/,
  },
];

for (const { what, corrupt, fixesChecksum = true, reason } of CORRUPTIONS) {
  test(`a batch with ${what} is a fault, and the records before it are returned`, () => {
    const good = batch({ at: 0, values: ["a"] });
    const broken = batch({ at: 1, values: ["b", "c"] });
    corrupt(broken);
    if (fixesChecksum) setAttributesAndChecksum(broken, broken.readInt16BE(FIELDS.attributes));

    const { values, next, fault } = readFrom(0, fetched([good, broken]));
    assert.deepEqual({ values, next }, { values: ["a"], next: 1n });
    assert.match(fault ?? "", reason);
  });
}

test("a first batch that declares more bytes than arrived is a fault", () => {
  const broken = batch({ at: 1, values: ["b"] });
  broken.writeInt32BE(1_000_000, LENGTH_AT);
  const { fault } = readFrom(1, fetched([broken]));
  assert.match(fault ?? "", /the batch declares a length of 1000000 bytes, but \d+ bytes arrived/);
});

test("data that the broker reports as corrupt is a fault", () => {
  const { fault } = readFrom(1, { ...fetched([]), corrupt: true });
  assert.match(fault ?? "", /the broker reported the batch as corrupt/);
});

// A failed decompression leaks memory.
test("a batch that failed to decompress is not decompressed again when it is refetched", () => {
  let decompressions = 0;
  const failingGzip = {
    ...codecs,
    byNumber: new Map([[1, {
      compress: (data: Buffer) => data,
      decompress: (): Buffer => {
        decompressions++;
        throw new Error("broken");
      },
    }]]),
  };
  const intact = fetched([batch({ at: 0, values: ["a"], compression: "gzip" })]);
  const { fault } = readBatches(from(0), intact, failingGzip);
  assert.equal(readBatches(from(0), intact, failingGzip, fault).fault, fault);
  assert.equal(decompressions, 1);
});

test("a batch that failed its checksum is decoded if it is intact when refetched", () => {
  const intact = fetched([batch({ at: 0, values: ["a"], compression: "gzip" })]);
  const damaged = Buffer.from(intact.bytes);
  damaged.writeUInt8(damaged.at(-1)! ^ 1, damaged.length - 1);
  const first = readBatches(from(0), { ...intact, bytes: damaged }, codecs);
  assert.match(first.fault?.reason ?? "", /the batch's stored checksum is/);
  assert.equal(readBatches(from(0), intact, codecs, first.fault).records.length, 1);
});
