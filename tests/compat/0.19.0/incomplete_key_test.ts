/**
 * Reads the mark that release 0.19.0 stores for an incomplete idempotency key. Its consumer is the
 * hash of the message's id, here "charged". The number is frozen: never compute it again.
 *
 * @module
 * @level short
 */

import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import assert from "node:assert/strict";
import { advanceUntilSettled, URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

test("the mark of an incomplete key from 0.19.0 counts for its own message only", () =>
  withClient({ deadLetter: true }, async ({ bq, clock }) => {
    const store = new InMemoryStore();
    store.remember("order:undefined", 0, 769_739_023);
    let runs = 0;
    bq.use(idempotent(store, { key: () => "order:undefined" })).handle(URN, () => void runs++);
    for (const [messageId, expected] of [["charged", 0], ["other", 1]] as const) {
      await bq.publish(URN, {}, { messageId });
      const { deadLettered } = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.equal(deadLettered, expected);
    }
    assert.equal(runs, 0);
  }));
