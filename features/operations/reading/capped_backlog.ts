/**
 * Decides whether a fair queue's backlog waits for the caps of its keys. A queue's status and its
 * list of keys both use this, so that they agree.
 *
 * @module
 */

import type { KeyLoad } from "../../../runtime/api/waits.ts";
import type { WorkerQueue } from "../../companion/mod.ts";

/** A backlog below this size, or below the number of handler slots, may be only retries now due. */
export const MIN_BACKLOG_SIZE = 10;

/**
 * Returns the keys that make up a fair queue's backlog, if it waits for their caps and not for
 * workers: the caps cannot fill the handler slots, and only a few messages of other keys wait.
 */
export function keysOfCappedBacklog(live: readonly WorkerQueue[]): KeyLoad[] {
  // The workers count the same backlog at different times. A lack of workers shows in every count,
  // and a burst only in some, so use the count with the fewest messages of other keys.
  const [report] = live.flatMap(({ waits }) => waits?.othersInLine === undefined ? [] : waits)
    .sort((a, b) => a.othersInLine! - b.othersInLine!);
  const { keys = [], othersInLine = 0 } = report ?? {};
  const cappedKeys = keys.filter(({ inLine }) => inLine !== undefined);
  const cappedCount = cappedKeys.reduce((sum, { inLine }) => sum + inLine!, 0);
  const usableSlots = cappedKeys.reduce(
    (sum, { cap, isShared }) => sum + cap * (isShared ? 1 : live.length),
    0,
  );
  const slots = slotsOf(live);
  const areOthersFew = othersInLine < Math.min(cappedCount, Math.max(MIN_BACKLOG_SIZE, slots));
  // If the whole queue runs less than one key may, it waits for something else, such as a rate
  // limit or the slots that another queue uses. A single key is often below its cap for a moment.
  const running = live.reduce((sum, { runningCount }) => sum + runningCount, 0);
  const mayReachCap = cappedKeys.some(({ cap, isAtCap }) => isAtCap || running >= cap);
  return mayReachCap && usableSlots < slots && areOthersFew ? cappedKeys : [];
}

export function slotsOf(workers: readonly WorkerQueue[]): number {
  return workers.reduce((sum, { concurrency }) => sum + concurrency, 0);
}
