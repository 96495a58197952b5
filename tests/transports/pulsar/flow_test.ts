/**
 * The permits of a consumer. These tests need no broker.
 *
 * @module
 */

import assert from "node:assert/strict";
import { Flow, receiverQueueOf } from "../../../transports/pulsar/flow.ts";
import { test } from "../../fixtures/harness.ts";

test("the receiver queue follows the prefetch, within the limit of the service", () => {
  assert.deepEqual([1, 2, 50, 5_000].map(receiverQueueOf), [0, 2, 50, 1_000]);
});

test("quick handlers get permits ahead, up to the receiver queue, and a slow one ends that", () => {
  const flow = new Flow(10);
  const missing = (left = Infinity): number => flow.missing({ wanted: 4, length: 0 }, 0, left);
  assert.equal(missing(), 4);
  for (let n = 0; n < 100; n++) flow.acknowledged(1);
  assert.deepEqual([missing(), missing(6)], [14, 6]);
  flow.acknowledged(500);
  assert.equal(missing(), 4);
});

test("messages of busy keys use no permits, up to a bound that large messages lower", () => {
  const flow = new Flow(0);
  const missing = (length: number): number => flow.missing({ wanted: 4, length }, 0, Infinity);
  assert.deepEqual([30, 1_002, 1_004].map(missing), [4, 2, 0]);
  flow.arrived(1_024 * 1_024);
  assert.equal(flow.lookAhead, 64);
});
