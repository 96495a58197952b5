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
  const receiving = new ReceivedRecords({ available() {}, lost() {}, passed() {} }, false);
  receiving.assigned("me", [place]);
  receiving.records(place, [record(9n)], 10n);
  receiving.done(receiving.next()!);
  receiving.assigned("me", [place]);
  return receiving;
}

test("records of a fetch from before a join are not delivered again", () => {
  const receiving = rejoined();
  receiving.records(place, [record(9n)], 10n);
  assert.equal(receiving.next(), undefined);
});

test("records of a topic that was recreated during a join are delivered", () => {
  const receiving = rejoined();
  receiving.outOfRange(place);
  receiving.records(place, [record(0n)], 1n);
  assert.equal(receiving.next()?.records[0]?.offset, 0n);
});

test("they are also delivered after a second join, and a later join repeats none of them", () => {
  const receiving = rejoined();
  receiving.outOfRange(place);
  const offsets = [1, 2].map(() => {
    receiving.assigned("me", [place]);
    receiving.records(place, [record(0n)], 1n);
    const received = receiving.next();
    if (received) receiving.done(received);
    return received?.records[0]?.offset;
  });
  assert.deepEqual(offsets, [0n, undefined]);
});
