/**
 * Finds the timers that a drop must remove before it marks any job as failed.
 *
 * A _parent_ job waits for other jobs, its _parts_, as a _timer_: a delayed message in the
 * companion. A dropped part counts as ended, and the last part to end makes the parent's timer due.
 * That parent would run before the drop reached its timer, and could start its own parent in turn.
 * So each batch of a drop takes along the planned timers of its jobs' _ancestors_: their parents,
 * the parents of those, and so on.
 *
 * @module
 */

import { orUndefined } from "../../../core/thrown.ts";
import type { Link } from "../../companion/link.ts";
import { type ListedTimer, toListedTimer } from "../../companion/timer_changes.ts";
import { decodeTimer } from "../../companion/timers/timer.ts";
import { Records } from "../../jobs/record_store.ts";
import { readRecords } from "./jobs.ts";

/** Returns the timers on `queue` of the ancestors of these messages' jobs. */
export async function findAncestorTimers(
  link: Link,
  queue: string,
  messageIds: readonly string[],
): Promise<ListedTimer[]> {
  const records = new Records(link);
  const ancestorIds = new Set<string>();
  const timerIds: string[] = [];
  for (let ids = messageIds; ids.length > 0;) {
    const parentIds: string[] = [];
    for await (const [id, { parentId, timerId }] of readRecords(records, ids)) {
      if (ancestorIds.has(id) && timerId !== undefined) timerIds.push(timerId);
      if (parentId === undefined || ancestorIds.has(parentId)) continue;
      ancestorIds.add(parentId);
      parentIds.push(parentId);
    }
    ids = parentIds;
  }
  const batchKey = {};
  const entries = await Promise.all(
    [...new Set(timerIds)].map((timerId) => records.readTimer(timerId, batchKey)),
  );
  return entries.flatMap((entry) => {
    const target = link.names.servedBy(queue).find((name) => link.names.of(name) === entry?.queue);
    if (target === undefined) return [];
    // A read by id omits the due time. The timer itself has it, unless it cannot be decoded, and no
    // part can make such a timer due.
    const dueAtMs = orUndefined(() => decodeTimer(entry!.data).dueAtMs);
    return dueAtMs === undefined ? [] : toListedTimer({ ...entry!, dueAtMs }, target);
  });
}
