/**
 * Tests that large _timers_ (delayed messages in the companion's store) are read in small pages
 * (`features/companion/timers/waiting_timers.ts`).
 *
 * @module
 * @level unit
 */

import { BabelQueue, memory } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import assert from "node:assert/strict";
import { URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

test("peek() returns all five timers of 2.2 MB, and reads two at a time", async () => {
  const store = new MemoryCompanionStore();
  const list = store.list.bind(store);
  const pageSizes: number[] = [];
  store.list = async (queue, range) => {
    const page = await list(queue, range);
    if (queue === "memory:default") pageSizes.push(page.length);
    return page;
  };
  const bq = new BabelQueue(memory(), { companion: defineCompanion(store) });
  const data = { text: "x".repeat(2_200_000) };
  for (let n = 0; n < 5; n++) {
    await bq.publish(URN, data, { delayMs: 86_400_000, cancelable: true });
  }
  const peeked = await Array.fromAsync(bq.peek("default", { max: 100 }));
  await bq.close();

  assert.equal(peeked.length, 5);
  // A page takes no more timers once it has reached 4 MiB.
  assert.deepEqual(pageSizes, [2, 2, 1]);
});
