/**
 * Tests how `reconcile` (`core/attempts.ts`) combines the body's `attempts` with the broker's own
 * count, using the contract's test vectors. Each transport's `message.ts` reads the broker's count.
 *
 * The result, `expected` in the tables, is the number of earlier deliveries.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { reconcile } from "../../core/attempts.ts";
import { serviceBusCounting } from "../../transports/azure-service-bus/message.ts";
import { artemisCounting } from "../../transports/artemis/message.ts";
import { kafkaCounting } from "../../transports/kafka/message.ts";
import { pulsarCounting } from "../../transports/pulsar/message.ts";
import { sqsCounting } from "../../transports/sqs/message.ts";
import { bytes } from "../fixtures/bytes.ts";
import { test } from "../fixtures/harness.ts";

test("RabbitMQ: the body's attempts overrides a higher count stored outside the body", () => {
  assert.equal(reconcile(1, { beside: 4 }), 1);
});

// The receive count includes this delivery, so the result is `max(attempts, receiveCount - 1)`.
// A missing or invalid count is ignored.
const SQS_CASES = [
  { attempts: 0, receiveCount: "1", expected: 0 },
  { attempts: 0, receiveCount: "3", expected: 2 },
  { attempts: 2, receiveCount: "5", expected: 4 },
  { attempts: 5, receiveCount: "1", expected: 5 },
  { attempts: 4, receiveCount: "not-a-number", expected: 4 },
  { attempts: 3, receiveCount: undefined, expected: 3 },
  { attempts: 0, receiveCount: "0", expected: 0 },
];
for (const { attempts, receiveCount, expected } of SQS_CASES) {
  test(`SQS: attempts ${attempts} and receive count ${receiveCount} reconcile to ${expected}`, () => {
    assert.equal(reconcile(attempts, sqsCounting(receiveCount)), expected);
  });
}

// The delivery count includes this delivery, so the result is `max(attempts, deliveryCount - 1)`.
const SERVICE_BUS_CASES = [
  { attempts: 0, deliveryCount: 1, expected: 0 },
  { attempts: 0, deliveryCount: 3, expected: 2 },
  { attempts: 2, deliveryCount: 5, expected: 4 },
  { attempts: 5, deliveryCount: 2, expected: 5 },
  { attempts: 4, deliveryCount: 1, expected: 4 },
  { attempts: 3, deliveryCount: 0, expected: 3 },
];
for (const { attempts, deliveryCount, expected } of SERVICE_BUS_CASES) {
  test(`Service Bus: attempts ${attempts} and delivery count ${deliveryCount} reconcile to ${expected}`, () => {
    assert.equal(reconcile(attempts, serviceBusCounting(deliveryCount)), expected);
  });
}

// The `bq-attempts` property replaces the body's count if it has only digits, and is at most
// 2 ** 31 - 1. The redelivery count is a lower bound.
const PULSAR_CASES = [
  { attempts: 0, property: undefined, redeliveries: 0, expected: 0 },
  { attempts: 0, property: undefined, redeliveries: 2, expected: 2 },
  { attempts: 2, property: undefined, redeliveries: 5, expected: 5 },
  { attempts: 5, property: undefined, redeliveries: 1, expected: 5 },
  { attempts: 4, property: undefined, redeliveries: 0, expected: 4 },
  { attempts: 3, property: undefined, redeliveries: 3, expected: 3 },
  { attempts: 4, property: "1", redeliveries: 0, expected: 1 },
  { attempts: 4, property: "1", redeliveries: 3, expected: 3 },
  { attempts: 0, property: "6", redeliveries: 2, expected: 6 },
  { attempts: 2, property: "x", redeliveries: 0, expected: 2 },
  { attempts: 2, property: " 1", redeliveries: 0, expected: 2 },
  { attempts: 2, property: "-1", redeliveries: 0, expected: 2 },
  { attempts: 2, property: "2147483648", redeliveries: 0, expected: 2 },
  { attempts: 2, property: "2147483647", redeliveries: 0, expected: 2147483647 },
];
for (const { attempts, property, redeliveries, expected } of PULSAR_CASES) {
  const shown = JSON.stringify(property);
  test(`Pulsar: attempts ${attempts}, property ${shown} and redelivery count ${redeliveries} reconcile to ${expected}`, () => {
    assert.equal(reconcile(attempts, pulsarCounting(property, redeliveries)), expected);
  });
}

// A valid `bq-attempts` header replaces the body's count, even if it is lower.
const KAFKA_CASES = [
  { attempts: 0, header: "0", expected: 0 },
  { attempts: 0, header: "2", expected: 2 },
  { attempts: 3, header: undefined, expected: 3 },
  { attempts: 5, header: "1", expected: 1 },
  { attempts: 1, header: "4", expected: 4 },
  { attempts: 2, header: "abc", expected: 2 },
  { attempts: 2, header: "", expected: 2 },
];
for (const { attempts, header, expected } of KAFKA_CASES) {
  const shown = JSON.stringify(header);
  test(`Kafka: attempts ${attempts} and header ${shown}, as text or bytes, reconcile to ${expected}`, () => {
    assert.equal(reconcile(attempts, kafkaCounting(header)), expected);
    const headerBytes = typeof header === "string" ? bytes(header) : header;
    assert.equal(reconcile(attempts, kafkaCounting(headerBytes)), expected);
  });
}

// The delivery count excludes this delivery, so the result is `max(attempts, deliveryCount)`.
const ARTEMIS_CASES = [
  { attempts: 0, deliveryCount: 0, expected: 0 },
  { attempts: 0, deliveryCount: 2, expected: 2 },
  { attempts: 2, deliveryCount: 5, expected: 5 },
  { attempts: 5, deliveryCount: 1, expected: 5 },
  { attempts: 4, deliveryCount: 0, expected: 4 },
  { attempts: 3, deliveryCount: 3, expected: 3 },
];
for (const { attempts, deliveryCount, expected } of ARTEMIS_CASES) {
  test(`Artemis: attempts ${attempts} and delivery count ${deliveryCount} reconcile to ${expected}`, () => {
    assert.equal(reconcile(attempts, artemisCounting(deliveryCount)), expected);
  });
}
