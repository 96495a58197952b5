/**
 * Tests `DuplicateDetector` (`transports/pulsar/receiving/repeats.ts`). Its `arrived()` returns
 * true for a _duplicate_: a redelivery that the worker did not request.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import type { PulsarReceived } from "../../../transports/pulsar/message.ts";
import { DuplicateDetector } from "../../../transports/pulsar/receiving/repeats.ts";
import { test } from "../../fixtures/harness.ts";

/** Creates a delivery of the message that is stored at position `entry` in the topic. */
function deliveryOf(entry: number, redeliveryCount: number = 0): PulsarReceived {
  const stored = {
    partition: 0n,
    position: [1n, BigInt(entry)],
    batch: undefined,
    chunked: false,
  } as const;
  return {
    id: entry,
    stored,
    redeliveryCount,
    payload: new Uint8Array(),
    properties: {},
    key: undefined,
  };
}

test("a redelivery is a duplicate only if its redelivery count has been seen before", () => {
  const detector = new DuplicateDetector();
  assert.equal(detector.arrived(deliveryOf(1)), false);
  // A negative acknowledgement raises the count.
  assert.equal(detector.arrived(deliveryOf(1, /* redeliveryCount */ 1)), false);
  assert.equal(detector.arrived(deliveryOf(1)), true);
});

test("a replay that starts about 40,000 messages back is detected within 200 messages", () => {
  const detector = new DuplicateDetector();
  const deliveries = Array.from({ length: 50_000 }, (_, entry) => deliveryOf(entry));
  const falseDuplicate = deliveries.find((delivery) => detector.arrived(delivery));
  assert.equal(falseDuplicate, undefined);

  // This far back, the detector remembers only every 100th message.
  const replayed = deliveries.slice(10_001, 10_201);
  const isDetected = replayed.some((delivery) => detector.arrived(delivery));
  assert.ok(isDetected, `none of the ${replayed.length} replayed messages counted as a duplicate`);
});
