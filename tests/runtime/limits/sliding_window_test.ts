/**
 * Tests `SlidingWindows` (`runtime/limits/sliding_window.ts`) beyond its two size thresholds.
 *
 * A _start_ counts against its limit for `perMs`. With over 1,000 keys, idle windows are removed.
 * With a `max` over 1,000, start times are rounded up to a thousandth of `perMs`.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { SlidingWindows } from "../../../runtime/limits/sliding_window.ts";
import { test } from "../../fixtures/harness.ts";

const ONE_PER_SECOND = { count: 1, max: 1, perMs: 1_000 };

/** Requests one start for each of 5,000 keys, and returns how many are granted. */
function takeForManyKeys(windows: SlidingWindows, nowMs: number): number {
  return Array.from({ length: 5_000 }, (_, key) => windows.take(`${key}`, ONE_PER_SECOND, nowMs))
    .filter(({ taken }) => taken > 0).length;
}

test("each of 5,000 keys stays limited until its period is over", () => {
  const windows = new SlidingWindows();
  assert.equal(takeForManyKeys(windows, 0), 5_000);
  assert.equal(takeForManyKeys(windows, 999), 0);
  assert.equal(takeForManyKeys(windows, 1_000), 5_000);
});

test("removing idle windows keeps a key whose oldest start has expired but whose newest has not", () => {
  const windows = new SlidingWindows();
  for (const nowMs of [0, 600]) windows.take("busy", { ...ONE_PER_SECOND, max: 2 }, nowMs);
  takeForManyKeys(windows, 1_100);
  // The start at 600 ms counts until 1,600 ms.
  assert.deepEqual(windows.take("busy", { ...ONE_PER_SECOND, count: 2, max: 2 }, 1_100), {
    taken: 1,
    left: 0,
    waitMs: 500,
  });
});

test("with a max over 1,000, starts expire slightly late, and never early", () => {
  const windows = new SlidingWindows();
  const take = (count: number, nowMs: number) =>
    windows.take("all", { count, max: 2_000, perMs: 10_000 }, nowMs);
  for (const nowMs of [3, 4]) take(1_000, nowMs);
  // Both times are rounded up to 10 ms, so all 2,000 starts expire at 10,010 ms.
  assert.deepEqual(take(1, 10_002), { taken: 0, left: 0, waitMs: 8 });
  assert.deepEqual(take(3_000, 10_010), { taken: 2_000, left: 0, waitMs: 10_000 });
});
