/**
 * Tests how the count in the body and the broker's count are combined.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import fc from "fast-check";
import { bytes } from "../fixtures/bytes.ts";
import { clampAttempts, type Counting, MAX_ATTEMPTS, reconcile } from "../../core/attempts.ts";
import { serviceBusCounting } from "../../transports/azure-service-bus/message.ts";
import { artemisCounting } from "../../transports/artemis/message.ts";
import { kafkaCounting } from "../../transports/kafka/message.ts";
import { pulsarCounting } from "../../transports/pulsar/message.ts";
import { sqsCounting } from "../../transports/sqs/message.ts";
import { test } from "../fixtures/harness.ts";

function table(rows: readonly (readonly [body: number | null, counting: Counting, is: number])[]) {
  for (const [body, counting, expected] of rows) {
    assert.equal(reconcile(body, counting), expected, JSON.stringify([body, counting]));
  }
}

test("reconcile() gives 0 for a first delivery and the body's count without a broker's", () => {
  table([[0, {}, 0], [3, {}, 3], [null, {}, 0]]);
});

// Contract: C137, C330, S13.
test("SQS: the receive count less one is a floor, and no number is ignored", () => {
  table([
    [0, sqsCounting("1"), 0],
    [0, sqsCounting("3"), 2],
    [2, sqsCounting("5"), 4],
    [5, sqsCounting("1"), 5],
    [4, sqsCounting("not-a-number"), 4],
    [3, sqsCounting(undefined), 3],
    [3, sqsCounting(null), 3],
    [0, sqsCounting("+3"), 2],
    [0, sqsCounting("-3"), 0],
    [0, sqsCounting(" 3"), 0],
    [0, sqsCounting("3x"), 0],
    [0, sqsCounting("3.0"), 0],
    [0, sqsCounting("0x3"), 0],
    [0, sqsCounting("1e3"), 0],
    [0, sqsCounting(""), 0],
    [0, sqsCounting(4), 3],
  ]);
});

// Contract: C137, C330.
test("Service Bus: the delivery count less one is a floor", () => {
  table([
    [0, serviceBusCounting(1), 0],
    [0, serviceBusCounting(3), 2],
    [2, serviceBusCounting(5), 4],
    [5, serviceBusCounting(2), 5],
    [4, serviceBusCounting(1), 4],
    [3, serviceBusCounting(0), 3],
    [3, serviceBusCounting(undefined), 3],
    [3, serviceBusCounting(Number.NaN), 3],
    [0, serviceBusCounting(2.5), 0],
  ]);
});

// Contract: C137, C330.
test("Pulsar: a valid property replaces the body's count, the redelivery count is a floor", () => {
  table([
    [0, pulsarCounting(undefined, 0), 0],
    [0, pulsarCounting(undefined, 2), 2],
    [2, pulsarCounting(undefined, 5), 5],
    [5, pulsarCounting(undefined, 1), 5],
    [4, pulsarCounting(undefined, 0), 4],
    [3, pulsarCounting(undefined, 3), 3],
    [4, pulsarCounting("1", 0), 1],
    [4, pulsarCounting("1", 3), 3],
    [4, pulsarCounting("0", 0), 0],
    [4, pulsarCounting("2147483647", 0), 2147483647],
    [4, pulsarCounting("2147483648", 0), 4],
    [4, pulsarCounting("+1", 0), 4],
    [4, pulsarCounting("-1", 0), 4],
    [4, pulsarCounting("", 0), 4],
    [4, pulsarCounting("1 ", 0), 4],
    [4, pulsarCounting("\u0661", 0), 4],
    [4, pulsarCounting(null, 0), 4],
  ]);
});

// Contract: C137.
test("Kafka: a valid header replaces the body's count, also when it is lower", () => {
  table([
    [0, kafkaCounting("0"), 0],
    [0, kafkaCounting("2"), 2],
    [3, kafkaCounting(undefined), 3],
    [3, kafkaCounting(null), 3],
    [5, kafkaCounting("1"), 1],
    [1, kafkaCounting("4"), 4],
    [5, kafkaCounting("-4"), 0],
    [5, kafkaCounting("+4"), 4],
    [5, kafkaCounting("four"), 5],
    [5, kafkaCounting(""), 5],
    [5, kafkaCounting(bytes("7")), 7],
    [5, kafkaCounting(bytes("7 ")), 5],
    [5, kafkaCounting(bytes("\u0667")), 5],
    [5, kafkaCounting(bytes("7".padStart(64, "0"))), 7],
    [5, kafkaCounting(bytes("7".padStart(65, "0"))), 5],
    [5, kafkaCounting(new Uint8Array(100_000).fill(0x31)), 5],
  ]);
});

// Contract: C137, C330.
test("Artemis: the delivery count is a floor without a subtraction", () => {
  table([
    [0, artemisCounting(0), 0],
    [0, artemisCounting(2), 2],
    [2, artemisCounting(5), 5],
    [5, artemisCounting(1), 5],
    [4, artemisCounting(0), 4],
    [3, artemisCounting(3), 3],
    [0, artemisCounting(2n), 2],
    [3, artemisCounting(undefined), 3],
  ]);
});

// Contract: G41b.
test("counts stay between 0 and 2^53-1", () => {
  assert.equal(MAX_ATTEMPTS, 2 ** 53 - 1);
  assert.equal(clampAttempts(-1), 0);
  assert.equal(clampAttempts(Number.NaN), 0);
  assert.equal(clampAttempts(Infinity), MAX_ATTEMPTS);
  assert.equal(clampAttempts(2 ** 63), MAX_ATTEMPTS);
  assert.equal(clampAttempts(2.9), 2);
  table([
    [-4, {}, 0],
    [2 ** 60, {}, MAX_ATTEMPTS],
    [0, { floor: 2 ** 60 }, MAX_ATTEMPTS],
    [0, { replaces: -2 }, 0],
    [0, sqsCounting("99999999999999999999"), MAX_ATTEMPTS],
    [0, kafkaCounting("99999999999999999999"), MAX_ATTEMPTS],
  ]);
});

// Contract: S12.
test("a count kept beside the body replaces one that cannot be read", () => {
  table([[null, { beside: 2 }, 2], [1, { beside: 2 }, 1], [null, { beside: 2, floor: 5 }, 5]]);
});

test("reconcile() never lowers a count but by a replacement", () => {
  const count = fc.integer({ min: -5, max: 20 });
  fc.assert(fc.property(count, count, (body, floor) => {
    const result = reconcile(body, { floor });
    assert(result >= body && result >= floor && result >= 0);
    assert([body, floor, 0].includes(result));
  }));
});
