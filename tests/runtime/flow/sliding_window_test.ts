/**
 * A rate limit holds with very many keys, and with a very high maximum.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { SlidingWindows } from "../../../runtime/flow/sliding_window.ts";
import { test } from "../../fixtures/harness.ts";

const ONE = { count: 1, max: 1, perMs: 1_000 };

/** Returns the number of starts that 5,000 keys get. */
function startsOfMany(windows: SlidingWindows, nowMs: number): number {
  return Array.from({ length: 5_000 }, (_, key) => windows.take(`${key}`, ONE, nowMs))
    .filter(({ taken }) => taken > 0).length;
}

test("each of 5,000 keys keeps its limit to the end of the span", () => {
  const windows = new SlidingWindows();
  assert.deepEqual({
    first: startsOfMany(windows, 0),
    within: startsOfMany(windows, 999),
    after: startsOfMany(windows, 1_000),
  }, { first: 5_000, within: 0, after: 5_000 });
});

test("among many keys, one whose oldest start has ended keeps its later starts", () => {
  const windows = new SlidingWindows();
  for (const nowMs of [0, 600]) windows.take("busy", { ...ONE, max: 2 }, nowMs);
  startsOfMany(windows, 1_100);
  assert.deepEqual(windows.take("busy", { ...ONE, count: 2, max: 2 }, 1_100), {
    taken: 1,
    left: 0,
    waitMs: 500,
  });
});

test("a maximum above 1,000 frees no start early, and all of them a moment late", () => {
  const windows = new SlidingWindows();
  const take = (count: number, nowMs: number) =>
    windows.take("all", { count, max: 2_000, perMs: 10_000 }, nowMs);
  for (const nowMs of [3, 4]) take(1_000, nowMs);
  assert.deepEqual(take(1, 10_002), { taken: 0, left: 0, waitMs: 8 });
  assert.deepEqual(take(3_000, 10_010), { taken: 2_000, left: 0, waitMs: 10_000 });
});
