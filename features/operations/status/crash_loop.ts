/**
 * Detects a crash loop for `status.ts`, from the last reports of workers that did not stop cleanly.
 * A worker counts as crashed once its report has gone `ROW_LIFE_MS` without being renewed.
 *
 * @module
 */

import { ROW_LIFE_MS, SILENT_MS } from "../../companion/workers/worker_row.ts";
import type { FoundWorker } from "../reading/workers.ts";

/** How far back crashes are counted. */
export const CRASH_WINDOW_MS = 1_800_000;

/** This many successive crashes count as a loop. */
const MIN_CRASHES_IN_LOOP = 3;

/** Returns the crashed workers, latest first, if a crash loop is ongoing, or else an empty list. */
export function crashLoopOf(workers: readonly FoundWorker[], nowMs: number): FoundWorker[] {
  const crashedWorkers = workers.filter(({ seenAtMs }) => seenAtMs + ROW_LIFE_MS <= nowMs)
    .sort((a, b) => a.seenAtMs - b.seenAtMs);
  // A lost machine or an abrupt deploy kills many workers together, which should count once. So a
  // crash counts only if the worker started (`sinceMs`) after the previous counted crash.
  const crashTimes: number[] = [];
  for (const { sinceMs, seenAtMs } of crashedWorkers) {
    if (sinceMs > (crashTimes.at(-1) ?? -Infinity)) crashTimes.push(seenAtMs);
  }
  if (crashTimes.length < MIN_CRASHES_IN_LOOP) return [];
  const meanGapMs = (crashTimes.at(-1)! - crashTimes[0]!) / (crashTimes.length - 1);
  // The loop is over after `SILENT_MS` without a crash, or twice the mean gap if that is longer.
  const isLoopOver = nowMs - crashedWorkers.at(-1)!.seenAtMs > Math.max(SILENT_MS, 2 * meanGapMs);
  return isLoopOver ? [] : crashedWorkers.reverse();
}
