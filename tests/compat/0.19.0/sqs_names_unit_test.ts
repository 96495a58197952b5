/**
 * Finds the dead-letter queues that release 0.19.0 creates on SQS, where a name has at most 80
 * characters. The names are frozen: never compute them again.
 *
 * @module
 * @level unit
 */

import { sqs } from "@bq/sqs";
import assert from "node:assert/strict";
import { test } from "../../fixtures/harness.ts";

const NAMES = [
  {
    what: "a standard queue of 76 characters",
    queue: "ShopProduction-OrdersNestedStackOrdersNestedStac-OrdersQueue4A7E3555-k2Zp9Qx",
    dead: "ShopProduction-OrdersNestedStackOrdersNestedStac-OrdersQueue4A7E3555-k2Zp9Qx-dlq",
  },
  {
    what: "a standard queue of 77 characters",
    queue: "ShopProduction-OrdersNestedStackOrdersNestedStac-OrdersQueue4A7E3555-k2Zp9020",
    dead: "ShopProduction-OrdersNestedStackOrdersNestedStac-OrdersQueue4A7E355-058dfc07-dlq",
  },
  {
    what: "a standard queue of 80 characters",
    queue: "ShopProduction-OrdersNestedStackOrdersNestedStac-OrdersQueue4A7E3555-k2Zp9Qx1aB3",
    dead: "ShopProduction-OrdersNestedStackOrdersNestedStac-OrdersQueue4A7E355-c801ee0b-dlq",
  },
  {
    what: "a FIFO queue of 76 characters",
    queue: "ShopProduction-OrdersNestedStackOrdersNestedStac-OrdersQueue4A7E3555-k2.fifo",
    dead: "ShopProduction-OrdersNestedStackOrdersNestedStac-OrdersQueue4A7E3555-k2-dlq.fifo",
  },
  {
    what: "a FIFO queue of 80 characters",
    queue: "roduction-OrdersNestedStackOrdersNestedStac-OrdersQueue4A7E3555-k2Zp9Qx1aB3.fifo",
    dead: "roduction-OrdersNestedStackOrdersNestedStac-OrdersQueue4A7E355-00b8b4ed-dlq.fifo",
  },
];

for (const { what, queue, dead } of NAMES) {
  test(`${what} keeps its dead-letter queue from 0.19.0 (G34)`, () => {
    assert.equal(sqs("sqs://us-east-1").policy.deadLetterQueue(queue), dead);
  });
}
