/**
 * Tests `splitFetch()` (`transports/kafka/records/batches.ts`), which cuts the record batches out
 * of a `Fetch` response of version 4 to 18. The rest must still be a valid response, so the tests
 * parse it with `@platformatic/kafka`.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import * as platformatic from "@platformatic/kafka";
import { splitFetch } from "../../../../transports/kafka/records/batches.ts";
import { test } from "../../../fixtures/harness.ts";

/** One partition of a fetch response. */
interface Partition {
  readonly partition: number;
  readonly errorCode: number;
  readonly records: Buffer | null;
  readonly aborted: readonly (readonly [producerId: bigint, firstOffset: bigint])[];
}

/** The error code for a batch that the broker cannot read. */
const CORRUPT_MESSAGE = 2;

const PARTITIONS: readonly Partition[] = [
  { partition: 3, errorCode: 0, records: Buffer.from("these are records"), aborted: [[7n, 11n]] },
  { partition: 200, errorCode: 0, records: Buffer.alloc(0), aborted: [] },
  {
    partition: 1,
    errorCode: 0,
    records: Buffer.alloc(300, 9),
    aborted: [[8n, 400n], [2n ** 40n, 2n ** 41n]],
  },
  { partition: 2, errorCode: CORRUPT_MESSAGE, records: null, aborted: [] },
];
const TOPIC_ID = "01234567-89ab-cdef-0123-456789abcdef";
const HIGH_WATERMARK = 2n ** 33n;

/** Encodes a response as a broker would, with a tagged field wherever the version allows one. */
function encode(version: number, partitions: readonly Partition[]): Buffer {
  const isFlexible = version >= 12;
  const parts: Buffer[] = [];
  const int = (size: 2 | 4, value: number): void => {
    const bytes = Buffer.alloc(size);
    bytes.writeIntBE(value, 0, size);
    parts.push(bytes);
  };
  const long = (value: bigint): void => {
    const bytes = Buffer.alloc(8);
    bytes.writeBigInt64BE(value);
    parts.push(bytes);
  };
  const uvarint = (value: number): void => {
    for (; value > 127; value = Math.floor(value / 128)) {
      parts.push(Buffer.from([value & 127 | 128]));
    }
    parts.push(Buffer.from([value]));
  };
  const length = (size: 2 | 4, value: number): void =>
    isFlexible ? uvarint(value + 1) : int(size, value);
  const tags = (): void => {
    if (!isFlexible) return;
    uvarint(1); // Number of tagged fields.
    uvarint(60); // Tag.
    uvarint(3); // Size.
    parts.push(Buffer.from("any"));
  };
  int(4, 17); // Throttle time.
  if (version >= 7) int(2, 0); // Error code.
  if (version >= 7) int(4, 99); // Session id.
  length(4, 1); // Number of topics.
  if (version >= 13) parts.push(Buffer.from(TOPIC_ID.replaceAll("-", ""), "hex"));
  else {
    length(2, 6);
    parts.push(Buffer.from("orders"));
  }
  length(4, partitions.length);
  for (const { partition, errorCode, records, aborted } of partitions) {
    int(4, partition);
    int(2, errorCode);
    long(HIGH_WATERMARK);
    long(HIGH_WATERMARK - 1n); // Last stable offset.
    if (version >= 5) long(5n); // Log start offset.
    length(4, aborted.length);
    for (const [producerId, firstOffset] of aborted) {
      long(producerId);
      long(firstOffset);
      tags();
    }
    if (version >= 11) int(4, -1); // Preferred read replica.
    length(4, records?.length ?? -1);
    if (records !== null) parts.push(records);
    tags();
  }
  tags();
  tags();
  return Buffer.concat(parts);
}

interface ParsedResponse {
  readonly responses: readonly {
    readonly topicId: string;
    readonly partitions: readonly {
      readonly partitionIndex: number;
      readonly errorCode: number;
      readonly highWatermark: bigint;
      readonly lastStableOffset: bigint;
      readonly abortedTransactions: readonly unknown[];
      readonly records: unknown;
    }[];
  }[];
}

interface FetchApi {
  parseResponse(
    id: number,
    key: number,
    version: number,
    reader: platformatic.Reader,
  ): ParsedResponse;
}

for (let version = 4; version <= 18; version++) {
  test(`splitFetch() extracts the records of a version ${version} response, and leaves the rest parsable`, () => {
    const split = splitFetch(version, encode(version, PARTITIONS));
    assert.ok(split !== undefined, "the version is not supported");
    assert.deepEqual(
      split.partitions,
      PARTITIONS.map(({ records, aborted, errorCode }) => ({
        bytes: records ?? Buffer.alloc(0),
        aborted: aborted.map(([producerId, firstOffset]) => ({ producerId, firstOffset })),
        corrupt: errorCode === CORRUPT_MESSAGE,
      })),
    );

    // A version 18 response has the same layout as version 17.
    const name = `fetchV${Math.min(version, 17)}`;
    const client = (platformatic as unknown as Record<string, FetchApi>)[name]!;
    const { responses: [topic] } = client.parseResponse(
      0,
      1,
      version,
      platformatic.Reader.from(split.rest),
    );
    assert.equal(topic!.topicId, version >= 13 ? TOPIC_ID : "orders");
    assert.deepEqual(
      topic!.partitions.map((parsed) => ({
        partition: parsed.partitionIndex,
        errorCode: parsed.errorCode,
        highWatermark: parsed.highWatermark,
        lastStableOffset: parsed.lastStableOffset,
        abortedCount: parsed.abortedTransactions.length,
      })),
      PARTITIONS.map(({ partition, aborted }) => ({
        partition,
        // `splitFetch()` hides CORRUPT_MESSAGE from the client.
        errorCode: 0,
        highWatermark: HIGH_WATERMARK,
        lastStableOffset: HIGH_WATERMARK - 1n,
        abortedCount: aborted.length,
      })),
    );
    for (const { partitionIndex, records } of topic!.partitions) {
      const count = lengthOf(records);
      assert.ok(
        [null, 0].includes(count),
        `partition ${partitionIndex} still has ${count} batches`,
      );
    }
  });
}

function lengthOf(records: unknown): number | null {
  return records === null ? null : (records as readonly unknown[]).length;
}

for (const version of [3, 19]) {
  test(`splitFetch() returns undefined for the unsupported version ${version}`, () => {
    assert.equal(splitFetch(version, Buffer.alloc(16)), undefined);
  });
}
