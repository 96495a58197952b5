/**
 * Finds a crash loop in the last rows of workers that did not stop cleanly.
 *
 * @module
 */

import { ROW_LIFE_MS, SILENT_MS } from "../../companion/workers/worker_row.ts";
import type { FoundWorker } from "../reading/workers.ts";

/** The time in which crashes are counted, in milliseconds. */
export const CRASH_WINDOW_MS = 1_800_000;

/** So many crashes, one after the other, are a loop. */
const MIN_CRASHES = 3;

/** Returns the crashed workers of a loop that goes on, the latest first; none without such a loop. */
export function crashLoopOf(workers: readonly FoundWorker[], nowMs: number): FoundWorker[] {
  const crashed = workers.filter(({ seenAtMs }) => seenAtMs + ROW_LIFE_MS <= nowMs)
    .sort((a, b) => a.seenAtMs - b.seenAtMs);
  // A lost machine or a rough deploy ends many workers that ran side by side. That counts once.
  const ends: number[] = [];
  for (const { sinceMs, seenAtMs } of crashed) {
    if (sinceMs > (ends.at(-1) ?? -Infinity)) ends.push(seenAtMs);
  }
  if (ends.length < MIN_CRASHES) return [];
  const usualGapMs = (ends.at(-1)! - ends[0]!) / (ends.length - 1);
  const isOver = nowMs - crashed.at(-1)!.seenAtMs > Math.max(SILENT_MS, 2 * usualGapMs);
  return isOver ? [] : crashed.reverse();
}
