/**
 * Tests that large timers are read in small pages.
 *
 * @module
 * @level unit
 */

import { BabelQueue, memory } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import assert from "node:assert/strict";
import { URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

test("a peek reads every large timer, a few at a time", async () => {
  const store = new MemoryCompanionStore();
  const list = store.list.bind(store);
  const pages: number[] = [];
  store.list = async (queue, range) => {
    const page = await list(queue, range);
    if (queue === "memory:default") pages.push(page.length);
    return page;
  };
  const bq = new BabelQueue(memory(), { companion: defineCompanion(store) });
  const data = { text: "x".repeat(2_200_000) };
  for (let n = 0; n < 5; n++) {
    await bq.publish(URN, data, { delayMs: 86_400_000, cancelable: true });
  }
  const peeked = await Array.fromAsync(bq.peek("default", { max: 100 }));
  await bq.close();
  assert.deepEqual({ peeked: peeked.length, pages }, { peeked: 5, pages: [2, 2, 1] });
});
