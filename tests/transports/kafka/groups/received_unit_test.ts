/**
 * Tests how `ReceivedRecords` (`transports/kafka/groups/received.ts`) treats records that arrive
 * after a rejoin, at offsets that the member has already passed. They are normally duplicates from
 * an earlier fetch. After `outOfRange()`, they are new records of a recreated topic.
 *
 * Also tests the commit of _skipped offsets_, which need no handling, such as those of aborted
 * records. The buffer _withdraws_ that commit by marking its batch as `lost`, so it is not sent.
 *
 * The last tests check that records leave the buffer in offset order.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import type { ReceivedBatch } from "../../../../transports/kafka/groups/partition_state.ts";
import { ReceivedRecords } from "../../../../transports/kafka/groups/received.ts";
import { test } from "../../../fixtures/harness.ts";

const PARTITION = { topic: "shop", partition: 0 };
const record = (offset: bigint) => ({
  ...PARTITION,
  offset,
  key: null,
  value: null,
  headers: [],
  timestampMs: 0,
});

/** Returns the buffer of a member that has handled offset 9 and joined again. */
function bufferAfterRejoin() {
  const buffer = new ReceivedRecords({ available() {}, lost() {}, skippedOffsets() {} }, false);
  buffer.assigned("me", [PARTITION]);
  buffer.addRecords(PARTITION, [record(9n)], 10n);
  buffer.done(buffer.next()!);
  buffer.assigned("me", [PARTITION]);
  return buffer;
}

test("records of a fetch from before a join are not delivered again", () => {
  const buffer = bufferAfterRejoin();
  buffer.addRecords(PARTITION, [record(9n)], 10n);
  assert.equal(buffer.next(), undefined);
});

test("records of a topic that was recreated during a join are delivered", () => {
  const buffer = bufferAfterRejoin();
  buffer.outOfRange(PARTITION);
  buffer.addRecords(PARTITION, [record(0n)], 1n);
  assert.equal(buffer.next()?.records[0]?.offset, 0n);
});

test("records of a recreated topic are delivered after a second join, and not again after a third", () => {
  const buffer = bufferAfterRejoin();
  buffer.outOfRange(PARTITION);
  const rejoinAndReceive = (): bigint | undefined => {
    buffer.assigned("me", [PARTITION]);
    buffer.addRecords(PARTITION, [record(0n)], 1n);
    const received = buffer.next();
    if (received) buffer.done(received);
    return received?.records[0]?.offset;
  };
  assert.equal(rejoinAndReceive(), 0n);
  assert.equal(rejoinAndReceive(), undefined);
});

/** Returns a buffer whose first fetch skipped to offset 10, and the batch for that commit. */
function bufferAfterSkip() {
  const batches: ReceivedBatch[] = [];
  const skippedOffsets = (batch: ReceivedBatch): void => void batches.push(batch);
  const buffer = new ReceivedRecords({ available() {}, lost() {}, skippedOffsets }, false);
  buffer.assigned("me", [PARTITION]);
  buffer.addRecords(PARTITION, [], 10n);
  assert.equal(batches.length, 1);
  return { buffer, skipped: batches[0]! };
}

const AFTER_SKIP: readonly {
  what: string;
  act(buffer: ReceivedRecords): void;
  isWithdrawn: boolean;
}[] = [
  {
    what: "the member rejoins and keeps the partition",
    act: (buffer) => buffer.assigned("me", [PARTITION]),
    isWithdrawn: false,
  },
  {
    what: "a later record arrives, but is not settled yet",
    act: (buffer) => buffer.addRecords(PARTITION, [record(10n)], 11n),
    isWithdrawn: false,
  },
  {
    what: "the partition goes to another member",
    act: (buffer) => buffer.assigned("me", []),
    isWithdrawn: true,
  },
  {
    what: "the partition comes back under another member id",
    act: (buffer) => buffer.assigned("another id", [PARTITION]),
    isWithdrawn: true,
  },
  {
    what: "a later record is settled",
    act(buffer) {
      buffer.addRecords(PARTITION, [record(10n)], 11n);
      buffer.offsetToCommit(buffer.next()!, 1);
    },
    isWithdrawn: true,
  },
  {
    what: "the log restarts at a lower offset",
    act: (buffer) => buffer.moveTo({ ...PARTITION, offset: 0n }),
    isWithdrawn: true,
  },
  {
    what: "the buffer stops delivering",
    act: (buffer) => buffer.stopDelivering(),
    isWithdrawn: true,
  },
];

for (const { what, act, isWithdrawn } of AFTER_SKIP) {
  test(`a commit of skipped offsets is ${isWithdrawn ? "withdrawn" : "kept"} if ${what}`, () => {
    const { buffer, skipped } = bufferAfterSkip();
    act(buffer);
    assert.equal(skipped.lost, isWithdrawn);
  });
}

/** Returns a buffer that allows several records in flight, after fetches of 0 to 2 and of 3 to 5. */
function bufferAfterTwoFetches(): ReceivedRecords {
  const events = { available() {}, lost() {}, skippedOffsets() {} };
  const window = { size: 100, parallel: true, droppedUncommitted() {} };
  const buffer = new ReceivedRecords(events, true, window);
  buffer.assigned("me", [PARTITION]);
  buffer.addRecords(PARTITION, [0n, 1n, 2n].map(record), 3n);
  buffer.addRecords(PARTITION, [3n, 4n, 5n].map(record), 6n);
  return buffer;
}

function takeOffsets(buffer: ReceivedRecords): bigint[] {
  return buffer.take(Infinity).map(({ records }) => records[0]!.offset);
}

test("a rewound batch of several records is delivered again in offset order", () => {
  const buffer = bufferAfterTwoFetches();
  const batch = buffer.next()!;
  buffer.extend(batch, 4, () => true);
  assert.deepEqual(batch.records.map(({ offset }) => offset), [0n, 1n, 2n, 3n]);

  buffer.rewind(batch);
  assert.deepEqual(takeOffsets(buffer), [0n, 1n, 2n, 3n, 4n, 5n]);
});

test("rewound records precede new ones, and no commit passes the oldest", () => {
  const buffer = bufferAfterTwoFetches();
  const [first, second, third, fourth] = buffer.take(4);
  buffer.rewind(second!);
  buffer.rewind(fourth!);
  buffer.done(first!);
  buffer.done(third!);

  assert.deepEqual(buffer.dueCommits().map(({ commit }) => commit.offset), [1n]);
  assert.deepEqual(takeOffsets(buffer), [1n, 3n, 4n, 5n]);
});
