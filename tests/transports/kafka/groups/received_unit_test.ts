/**
 * Records below a partition's position that come first after a join.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { ReceivedRecords } from "../../../../transports/kafka/groups/received.ts";
import { test } from "../../../fixtures/harness.ts";

const place = { topic: "shop", partition: 0 };
const record = (offset: bigint) => ({
  ...place,
  offset,
  key: null,
  value: null,
  headers: [],
  timestampMs: 0,
});

/** A member that has handled offset 9 and joined again. */
function rejoined() {
  const buffer = new ReceivedRecords({ available() {}, lost() {}, skippedOffsets() {} }, false);
  buffer.assigned("me", [place]);
  buffer.addRecords(place, [record(9n)], 10n);
  buffer.done(buffer.next()!);
  buffer.assigned("me", [place]);
  return buffer;
}

test("records of a fetch from before a join are not delivered again", () => {
  const buffer = rejoined();
  buffer.addRecords(place, [record(9n)], 10n);
  assert.equal(buffer.next(), undefined);
});

test("records of a topic that was recreated during a join are delivered", () => {
  const buffer = rejoined();
  buffer.outOfRange(place);
  buffer.addRecords(place, [record(0n)], 1n);
  assert.equal(buffer.next()?.records[0]?.offset, 0n);
});

test("they are also delivered after a second join, and a later join repeats none of them", () => {
  const buffer = rejoined();
  buffer.outOfRange(place);
  const offsets = [1, 2].map(() => {
    buffer.assigned("me", [place]);
    buffer.addRecords(place, [record(0n)], 1n);
    const received = buffer.next();
    if (received) buffer.done(received);
    return received?.records[0]?.offset;
  });
  assert.deepEqual(offsets, [0n, undefined]);
});
