/**
 * Answers to a fetch, in every version: the records come out, the rest stays what it was.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import * as platformatic from "@platformatic/kafka";
import { splitFetch } from "../../../../transports/kafka/records/batches.ts";
import { test } from "../../../fixtures/harness.ts";

/** A partition of an answer. */
interface Partition {
  readonly partition: number;
  readonly errorCode: number;
  readonly records: Buffer | null;
  readonly aborted: readonly (readonly [producerId: bigint, firstOffset: bigint])[];
}

const PARTITIONS: readonly Partition[] = [
  { partition: 3, errorCode: 0, records: Buffer.from("these are records"), aborted: [[7n, 11n]] },
  { partition: 200, errorCode: 0, records: Buffer.alloc(0), aborted: [] },
  {
    partition: 1,
    errorCode: 0,
    records: Buffer.alloc(300, 9),
    aborted: [[8n, 400n], [2n ** 40n, 2n ** 41n]],
  },
  { partition: 2, errorCode: 2, records: null, aborted: [] },
];
const ID = "01234567-89ab-cdef-0123-456789abcdef";
const HIGH = 2n ** 33n;

/** An answer of a version, as a broker encodes it, with tags where there can be some. */
function encode(version: number, partitions: readonly Partition[]): Buffer {
  const flexible = version >= 12;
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
    flexible ? uvarint(value + 1) : int(size, value);
  const tags = (): void => {
    if (!flexible) return;
    uvarint(1);
    uvarint(60);
    uvarint(3);
    parts.push(Buffer.from("any"));
  };
  int(4, 17);
  if (version >= 7) int(2, 0);
  if (version >= 7) int(4, 99);
  length(4, 1);
  if (version >= 13) parts.push(Buffer.from(ID.replaceAll("-", ""), "hex"));
  else {
    length(2, 6);
    parts.push(Buffer.from("orders"));
  }
  length(4, partitions.length);
  for (const { partition, errorCode, records, aborted } of partitions) {
    int(4, partition);
    int(2, errorCode);
    long(HIGH);
    long(HIGH - 1n);
    if (version >= 5) long(5n);
    length(4, aborted.length);
    for (const [producerId, firstOffset] of aborted) {
      long(producerId);
      long(firstOffset);
      tags();
    }
    if (version >= 11) int(4, -1);
    length(4, records?.length ?? -1);
    if (records !== null) parts.push(records);
    tags();
  }
  tags();
  tags();
  return Buffer.concat(parts);
}

interface Parsed {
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

interface Version {
  parseResponse(id: number, key: number, version: number, reader: platformatic.Reader): Parsed;
}

for (let version = 4; version <= 18; version++) {
  test(`an answer to a fetch of version ${version} without its records is read by a client`, () => {
    const split = splitFetch(version, encode(version, PARTITIONS));
    assert.ok(split !== undefined);
    assert.deepEqual(
      split.partitions,
      PARTITIONS.map(({ records, aborted, errorCode }) => ({
        bytes: records ?? Buffer.alloc(0),
        aborted: aborted.map(([producerId, firstOffset]) => ({ producerId, firstOffset })),
        corrupt: errorCode === 2,
      })),
    );
    // The last version is answered as the one before.
    const name = `fetchV${Math.min(version, 17)}`;
    const client = (platformatic as unknown as Record<string, Version>)[name]!;
    const { responses: [topic] } = client.parseResponse(
      0,
      1,
      version,
      platformatic.Reader.from(split.rest),
    );
    assert.equal(topic!.topicId, version >= 13 ? ID : "orders");
    assert.deepEqual(
      topic!.partitions.map((one) => [
        one.partitionIndex,
        one.errorCode,
        one.highWatermark,
        one.lastStableOffset,
        one.abortedTransactions.length,
      ]),
      PARTITIONS.map(({ partition, aborted }) => [partition, 0, HIGH, HIGH - 1n, aborted.length]),
    );
    for (const { records } of topic!.partitions) assert.ok([null, 0].includes(lengthOf(records)));
  });
}

function lengthOf(records: unknown): number | null {
  return records === null ? null : (records as readonly unknown[]).length;
}

test("an answer of a version that is not known is left to the client", () => {
  for (const version of [3, 19]) assert.equal(splitFetch(version, Buffer.alloc(16)), undefined);
});
