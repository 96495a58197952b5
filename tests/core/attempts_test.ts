/**
 * Tests how `reconcile()` (`core/attempts.ts`) combines the body's `attempts` with a broker's
 * count, as read by each transport's `message.ts`. The result is the number of earlier deliveries.
 *
 * A broker's count either _replaces_ the body's count, or is a _floor_: the larger of the two wins.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { inspect } from "node:util";
import * as fc from "fast-check";
import { bytes } from "../fixtures/bytes.ts";
import { clampAttempts, type Counting, MAX_ATTEMPTS, reconcile } from "../../core/attempts.ts";
import { serviceBusCounting } from "../../transports/azure-service-bus/message.ts";
import { artemisCounting } from "../../transports/artemis/message.ts";
import { kafkaCounting } from "../../transports/kafka/message.ts";
import { pulsarCounting } from "../../transports/pulsar/message.ts";
import { sqsCounting } from "../../transports/sqs/message.ts";
import { test } from "../fixtures/harness.ts";

/** Checks each case. `inBody` is the body's `attempts`, or null if it cannot be read. */
function assertReconciles<Case extends { inBody: number | null; expected: number }>(
  countingOf: (row: Case) => Counting,
  cases: readonly Case[],
): void {
  for (const row of cases) {
    const actual = reconcile(row.inBody, countingOf(row));
    assert.equal(actual, row.expected, `got ${actual} for ${inspect(row)}`);
  }
}

test("reconcile() returns the body's count, or 0, if the broker has no count", () => {
  assert.equal(reconcile(0, {}), 0);
  assert.equal(reconcile(3, {}), 3);
  assert.equal(reconcile(null, {}), 0);
});

// Contract: C137, C330, S13.
test("SQS: the receive count minus one is a floor, and is ignored unless it is an integer", () => {
  assertReconciles((row) => sqsCounting(row.receiveCount), [
    { inBody: 0, receiveCount: "1", expected: 0 },
    { inBody: 0, receiveCount: "3", expected: 2 },
    { inBody: 2, receiveCount: "5", expected: 4 },
    { inBody: 5, receiveCount: "1", expected: 5 },
    { inBody: 4, receiveCount: "not-a-number", expected: 4 },
    { inBody: 3, receiveCount: undefined, expected: 3 },
    { inBody: 3, receiveCount: null, expected: 3 },
    { inBody: 0, receiveCount: "+3", expected: 2 },
    { inBody: 0, receiveCount: "-3", expected: 0 },
    { inBody: 0, receiveCount: " 3", expected: 0 },
    { inBody: 0, receiveCount: "3x", expected: 0 },
    { inBody: 0, receiveCount: "3.0", expected: 0 },
    { inBody: 0, receiveCount: "0x3", expected: 0 },
    { inBody: 0, receiveCount: "1e3", expected: 0 },
    { inBody: 0, receiveCount: "", expected: 0 },
    { inBody: 0, receiveCount: 4, expected: 3 },
  ]);
});

// Contract: C137, C330.
test("Service Bus: the delivery count minus one is a floor", () => {
  assertReconciles((row) => serviceBusCounting(row.deliveryCount), [
    { inBody: 0, deliveryCount: 1, expected: 0 },
    { inBody: 0, deliveryCount: 3, expected: 2 },
    { inBody: 2, deliveryCount: 5, expected: 4 },
    { inBody: 5, deliveryCount: 2, expected: 5 },
    { inBody: 4, deliveryCount: 1, expected: 4 },
    { inBody: 3, deliveryCount: 0, expected: 3 },
    { inBody: 3, deliveryCount: undefined, expected: 3 },
    { inBody: 3, deliveryCount: Number.NaN, expected: 3 },
    { inBody: 0, deliveryCount: 2.5, expected: 0 },
  ]);
});

// Contract: C137, C330.
test("Pulsar: a valid property replaces the body's count, and the redelivery count is a floor", () => {
  // A valid `bq-attempts` property has only ASCII digits, and is at most 2^31-1.
  assertReconciles((row) => pulsarCounting(row.property, row.redeliveryCount), [
    { inBody: 0, property: undefined, redeliveryCount: 0, expected: 0 },
    { inBody: 0, property: undefined, redeliveryCount: 2, expected: 2 },
    { inBody: 2, property: undefined, redeliveryCount: 5, expected: 5 },
    { inBody: 5, property: undefined, redeliveryCount: 1, expected: 5 },
    { inBody: 4, property: undefined, redeliveryCount: 0, expected: 4 },
    { inBody: 3, property: undefined, redeliveryCount: 3, expected: 3 },
    { inBody: 4, property: "1", redeliveryCount: 0, expected: 1 },
    { inBody: 4, property: "1", redeliveryCount: 3, expected: 3 },
    { inBody: 4, property: "0", redeliveryCount: 0, expected: 0 },
    { inBody: 4, property: "2147483647", redeliveryCount: 0, expected: 2147483647 },
    { inBody: 4, property: "2147483648", redeliveryCount: 0, expected: 4 },
    { inBody: 4, property: "+1", redeliveryCount: 0, expected: 4 },
    { inBody: 4, property: "-1", redeliveryCount: 0, expected: 4 },
    { inBody: 4, property: "", redeliveryCount: 0, expected: 4 },
    { inBody: 4, property: "1 ", redeliveryCount: 0, expected: 4 },
    { inBody: 4, property: "\u0661", redeliveryCount: 0, expected: 4 },
    { inBody: 4, property: null, redeliveryCount: 0, expected: 4 },
  ]);
});

// Contract: C137.
test("Kafka: a valid header replaces the body's count, even if it is lower", () => {
  // A valid `bq-attempts` header is a decimal integer. A header of over 64 bytes is ignored.
  assertReconciles((row) => kafkaCounting(row.header), [
    { inBody: 0, header: "0", expected: 0 },
    { inBody: 0, header: "2", expected: 2 },
    { inBody: 3, header: undefined, expected: 3 },
    { inBody: 3, header: null, expected: 3 },
    { inBody: 5, header: "1", expected: 1 },
    { inBody: 1, header: "4", expected: 4 },
    { inBody: 5, header: "-4", expected: 0 },
    { inBody: 5, header: "+4", expected: 4 },
    { inBody: 5, header: "four", expected: 5 },
    { inBody: 5, header: "", expected: 5 },
    { inBody: 5, header: bytes("7"), expected: 7 },
    { inBody: 5, header: bytes("7 "), expected: 5 },
    { inBody: 5, header: bytes("\u0667"), expected: 5 },
    { inBody: 5, header: bytes("7".padStart(64, "0")), expected: 7 },
    { inBody: 5, header: bytes("7".padStart(65, "0")), expected: 5 },
    { inBody: 5, header: new Uint8Array(100_000).fill(0x31), expected: 5 },
  ]);
});

// Contract: C137, C330.
test("Artemis: the delivery count, which starts at 0, is a floor", () => {
  assertReconciles((row) => artemisCounting(row.deliveryCount), [
    { inBody: 0, deliveryCount: 0, expected: 0 },
    { inBody: 0, deliveryCount: 2, expected: 2 },
    { inBody: 2, deliveryCount: 5, expected: 5 },
    { inBody: 5, deliveryCount: 1, expected: 5 },
    { inBody: 4, deliveryCount: 0, expected: 4 },
    { inBody: 3, deliveryCount: 3, expected: 3 },
    { inBody: 0, deliveryCount: 2n, expected: 2 },
    { inBody: 3, deliveryCount: undefined, expected: 3 },
  ]);
});

// Contract: G41b.
test("clampAttempts() returns an integer from 0 to 2^53-1", () => {
  assert.equal(MAX_ATTEMPTS, 2 ** 53 - 1);
  assert.equal(clampAttempts(-1), 0);
  assert.equal(clampAttempts(Number.NaN), 0);
  assert.equal(clampAttempts(Infinity), MAX_ATTEMPTS);
  assert.equal(clampAttempts(2 ** 63), MAX_ATTEMPTS);
  assert.equal(clampAttempts(2.9), 2);
});

// Contract: G41b.
test("reconcile() clamps the body's count and the broker's count to 0 to 2^53-1", () => {
  assert.equal(reconcile(-4, {}), 0);
  assert.equal(reconcile(2 ** 60, {}), MAX_ATTEMPTS);
  assert.equal(reconcile(0, { floor: 2 ** 60 }), MAX_ATTEMPTS);
  assert.equal(reconcile(0, { replaces: -2 }), 0);
  assert.equal(reconcile(0, sqsCounting("99999999999999999999")), MAX_ATTEMPTS);
  assert.equal(reconcile(0, kafkaCounting("99999999999999999999")), MAX_ATTEMPTS);
});

// Contract: S12.
test("reconcile() uses a count stored outside the body only if the body has no readable count", () => {
  assert.equal(reconcile(null, { beside: 2 }), 2);
  assert.equal(reconcile(1, { beside: 2 }), 1);
  assert.equal(reconcile(null, { beside: 2, floor: 5 }), 5);
});

test("reconcile() without a replacement returns the largest of the body's count, the floor and 0", async () => {
  const count = fc.integer({ min: -5, max: 20 });
  await fc.assert(fc.property(count, count, (body, floor) => {
    const result = reconcile(body, { floor });
    assert.ok(result >= body && result >= floor && result >= 0, `the result is ${result}`);
    assert.ok([body, floor, 0].includes(result), `the result is ${result}`);
  }));
});
