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
const MIN_CRASHES = 3;

/** Returns the crashed workers, latest first, or an empty list unless a loop is still going on. */
export function crashLoopOf(workers: readonly FoundWorker[], nowMs: number): FoundWorker[] {
  const crashed = workers.filter(({ seenAtMs }) => seenAtMs + ROW_LIFE_MS <= nowMs)
    .sort((a, b) => a.seenAtMs - b.seenAtMs);
  // A lost machine or an abrupt deploy kills many workers together, which should count once. So a
  // crash counts only if the worker started after the previous counted crash.
  const crashTimes: number[] = [];
  for (const { sinceMs, seenAtMs } of crashed) {
    if (sinceMs > (crashTimes.at(-1) ?? -Infinity)) crashTimes.push(seenAtMs);
  }
  if (crashTimes.length < MIN_CRASHES) return [];
  const meanGapMs = (crashTimes.at(-1)! - crashTimes[0]!) / (crashTimes.length - 1);
  const isOver = nowMs - crashed.at(-1)!.seenAtMs > Math.max(SILENT_MS, 2 * meanGapMs);
  return isOver ? [] : crashed.reverse();
}
