/**
 * Tests when `CallBatcher` sends the requests that are made in one tick.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import { CallBatcher } from "../../../features/companion/store/call_line.ts";
import { test } from "../../fixtures/harness.ts";

/** Submits `count` numbers. The store answers each with its double. */
async function submitTogether(count: number, maxInFlight: number) {
  const sizes: number[] = [];
  const batcher = new CallBatcher<number, number>({ place: {} }, fakeClock(), {
    call: (requests) => {
      sizes.push(requests.length);
      return Promise.resolve(requests.map((n) => 2 * n));
    },
    maxInFlight,
  });
  const pending = Array.from({ length: count }, (_, n) => batcher.submit(n, { id: `${n}` }));
  const sizesInTick = [...sizes];
  const answers = await Promise.all(pending);
  assert.deepEqual(answers, Array.from({ length: count }, (_, n) => 2 * n));
  return { sizesInTick, sizes };
}

test("a lane with several calls in flight sends full shares before the tick ends", async () => {
  const { sizesInTick, sizes } = await submitTogether(300, 4);
  assert.deepEqual(sizesInTick, [64, 64, 64]);
  assert.deepEqual(sizes, [64, 64, 64, 108]);
});

test("a few requests wait for the end of the tick", async () => {
  assert.deepEqual(await submitTogether(10, 4), { sizesInTick: [], sizes: [10] });
});

test("a lane with one call in flight sends the whole tick in one call", async () => {
  assert.deepEqual(await submitTogether(300, 1), { sizesInTick: [], sizes: [300] });
});
