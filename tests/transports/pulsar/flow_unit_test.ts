/**
 * Tests a consumer's flow control (`transports/pulsar/receiving/flow.ts`).
 *
 * A _permit_ requests one message, and is _outstanding_ until that message arrives. A buffered
 * message is _blocked_ while it waits for an earlier message with its key. The _look-ahead_ limits
 * the blocked messages in whose place the consumer requests others.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { defaultReceiverQueueSize, Flow } from "../../../transports/pulsar/receiving/flow.ts";
import { test } from "../../fixtures/harness.ts";

const RECEIVER_QUEUE_SIZES = [
  // With a prefetch of 1, no message may wait for a busy worker.
  { prefetch: 1, size: 0 },
  { prefetch: 2, size: 2 },
  { prefetch: 50, size: 50 },
  // The WebSocket service allows at most 1,000.
  { prefetch: 5_000, size: 1_000 },
];

for (const { prefetch, size } of RECEIVER_QUEUE_SIZES) {
  test(`the default receiverQueueSize is ${size} for a prefetch of ${prefetch}`, () => {
    assert.equal(defaultReceiverQueueSize(prefetch), size);
  });
}

const PERMIT_CASES = [
  { wanted: 4, outstanding: 0, permits: 4 },
  { wanted: 4, outstanding: 3, permits: 1 },
  { wanted: 4, outstanding: 9, permits: 0 },
  // To save frames, nothing is sent until the shortfall exceeds 1/8 of the outstanding permits.
  { wanted: 400, outstanding: 390, permits: 0 },
  { wanted: 400, outstanding: 300, permits: 100 },
];

for (const { wanted, outstanding, permits } of PERMIT_CASES) {
  test(`permitsToSend() returns ${permits} with ${wanted} messages wanted and ${outstanding} permits outstanding`, () => {
    assert.equal(new Flow().permitsToSend({ wanted, length: 0 }, outstanding, Infinity), permits);
  });
}

test("permitsToSend() requests no more messages than remain in a snapshot", () => {
  const snapshotLimit = 6;
  assert.equal(new Flow().permitsToSend({ wanted: 400, length: 0 }, 0, snapshotLimit), 6);
});

test("blocked messages reduce the permits only beyond the look-ahead of 1,000", () => {
  const flow = new Flow();
  const permitsWithBlocked = (length: number): number =>
    flow.permitsToSend({ wanted: 4, length }, 0, Infinity);
  assert.equal(permitsWithBlocked(30), 4);
  assert.equal(permitsWithBlocked(1_002), 2);
  assert.equal(permitsWithBlocked(1_004), 0);
});

test("a message of 1 MiB lowers the look-ahead to the number that fit in 64 MiB", () => {
  const flow = new Flow();
  flow.arrived(1_024 * 1_024);
  assert.equal(flow.lookAhead, 64);
});

test("a fair worker's permit limit doubles with each round trip up to a maximum, until it is reset", () => {
  const baseLimit = 13;
  const flow = new Flow(baseLimit);
  /** Simulates one arrival for each permit that is sent, and returns the number of permits. */
  const roundTrip = (): number => {
    const permits = flow.permitsToSend({ wanted: 250, length: 0 }, 0, Infinity);
    for (let n = 0; n < permits; n++) flow.raisePermitLimit();
    return permits;
  };
  // Arrivals add at most 128 permits, so the limit stops at 13 + 128 = 141.
  assert.deepEqual(Array.from({ length: 6 }, roundTrip), [13, 26, 52, 104, 141, 141]);

  flow.resetPermitLimit();
  assert.equal(roundTrip(), baseLimit);
});
