/**
 * Decides which of a queue's counts are complete, for the commands, the inspector and the metrics.
 * None of them may show a zero for messages that could not be seen.
 *
 * @module
 */

import type { QueueStats } from "@bq/core/operations";
import { counted } from "./words.ts";

export type CountKey = "ready" | "inFlight" | "delayed" | "deadLetters";

/**
 * Returns true if a count is complete. `row.unknown` lists the counts that the broker cannot
 * report. The ready and delayed counts include messages in the companion (a database alongside the
 * broker), so both are incomplete while it is down, which `row.timers === null` indicates.
 */
export function isCountComplete(row: Omit<QueueStats, "error">, key: CountKey): boolean {
  if (key === "deadLetters") return row.deadLetters !== null;
  return !row.unknown?.includes(key) && !(key !== "inFlight" && row.timers === null);
}

/** Returns true if the queue has, or may have, a ready message whose age is not known. */
export function isAgeUnknown(row: Omit<QueueStats, "error">): boolean {
  return row.oldestAgeMs === null && (row.ready > 0 || !isCountComplete(row, "ready"));
}

/** Says which messages a queue may have although its list is empty, if there are any. */
export function unlistedText(row: QueueStats): string | undefined {
  if (row.timers === null) {
    return "Messages in the companion store cannot be seen while it is down.";
  }
  if (row.delayed > 0) {
    const count = counted(row.delayed);
    return `This list leaves out ${count} waiting for a retry or a delay.`;
  }
  return isCountComplete(row, "delayed") && isCountComplete(row, "inFlight")
    ? undefined
    : "Messages that are delayed or in flight may not be visible here.";
}
