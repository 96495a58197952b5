/**
 * Tests the filter field `queue` on dead letters from other SDKs, whose `original_queue` is not
 * always the name of the work queue (`features/operations/filter/`).
 *
 * @module
 * @level unit
 */

import { search } from "@bq/core/operations";
import assert from "node:assert/strict";
import { NOW_MS, URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

/** Encodes a dead letter that a PHP worker wrote for a message published to `orders`. */
function deadLetterFrom(originalQueue: string): Uint8Array {
  return new TextEncoder().encode(JSON.stringify({
    job: URN,
    trace_id: crypto.randomUUID(),
    data: {},
    meta: { id: "m1", queue: "orders", lang: "php", schema_version: 1, created_at: NOW_MS },
    attempts: 0,
    dead_letter: {
      reason: "failed",
      error: "down",
      failed_at: NOW_MS,
      original_queue: originalQueue,
      attempts: 3,
      lang: "php",
    },
  }));
}

const ORIGINAL_QUEUES = [
  { what: "its SQS URL", name: "https://sqs.example.com/123456789012/orders", matches: 1 },
  { what: "its Symfony delay queue", name: "delay_messages_orders_1000_retry", matches: 1 },
  { what: "its retry queue", name: "orders.retry", matches: 1 },
  { what: "another queue", name: "mail", matches: 0 },
];

for (const { what, name, matches } of ORIGINAL_QUEUES) {
  test(`queue:orders ${matches ? "selects" : "skips"} a dead letter that names ${what}`, () =>
    withClient({}, async ({ bq }) => {
      await bq.publishRaw("failed", deadLetterFrom(name));
      const found = await Array.fromAsync(search(bq, "failed", { where: "queue:orders" }));
      assert.equal(found.length, matches);
    }));
}
