/**
 * Tests how `ReceivedRecords` (`transports/kafka/groups/received.ts`) treats records that arrive
 * after a rejoin, at offsets that the member has already passed. They are normally duplicates from
 * an earlier fetch. After `outOfRange()`, they are new records of a recreated topic.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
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
