/**
 * The permits of a consumer. These tests need no broker.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { defaultReceiverQueueSize, Flow } from "../../../transports/pulsar/receiving/flow.ts";
import { test } from "../../fixtures/harness.ts";

test("the receiver queue follows the prefetch, within the limit of the service", () => {
  assert.deepEqual([1, 2, 50, 5_000].map(defaultReceiverQueueSize), [0, 2, 50, 1_000]);
});

test("the permits are what the receives ask for, in few frames", () => {
  const missing = (wanted: number, permits: number, left = Infinity): number =>
    new Flow().permitsToSend({ wanted, length: 0 }, permits, left);
  assert.deepEqual([missing(4, 0), missing(4, 3), missing(4, 9), missing(400, 0, 6)], [4, 1, 0, 6]);
  assert.deepEqual([missing(400, 390), missing(400, 300)], [0, 100]);
});

test("messages of busy keys use no permits, up to a bound that large messages lower", () => {
  const flow = new Flow();
  const missing = (length: number): number =>
    flow.permitsToSend({ wanted: 4, length }, 0, Infinity);
  assert.deepEqual([30, 1_002, 1_004].map(missing), [4, 2, 0]);
  flow.arrived(1_024 * 1_024);
  assert.equal(flow.lookAhead, 64);
});

test("a fair worker earns permits with each arrival, up to a bound, and loses them at once", () => {
  const flow = new Flow(13);
  const roundTrip = (): number => {
    const permits = flow.permitsToSend({ wanted: 250, length: 0 }, 0, Infinity);
    for (let n = 0; n < permits; n++) flow.raisePermitLimit();
    return permits;
  };
  assert.deepEqual(Array.from({ length: 6 }, roundTrip), [13, 26, 52, 104, 141, 141]);
  flow.resetPermitLimit();
  assert.equal(roundTrip(), 13);
});
