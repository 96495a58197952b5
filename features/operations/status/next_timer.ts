/**
 * Recognizes a _parent_ job among a queue's timers. It waits for other jobs, its _parts_, as a timer
 * that is due at their deadline. That time says nothing about when the parent will run.
 *
 * @module
 */

import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { linkOf } from "../../companion/admin.ts";
import { Records } from "../../jobs/record_store.ts";
import { seedIn } from "../../jobs/split_messages.ts";
import { readRecords } from "../reading/job_reads.ts";
import { scanTimers, type TimedQueueStats } from "../reading/timers.ts";

/** Returns true if a queue's next timer is known to be a parent that still waits for parts. */
export async function isParentNext(
  bq: BabelQueue,
  { queue, nextDueAtMs }: TimedQueueStats,
): Promise<boolean> {
  if (nextDueAtMs === undefined) return false;
  const [timer] = await Array.fromAsync(scanTimers(bq, queue, { max: 1 }));
  const seed = timer?.stored.dueAtMs === nextDueAtMs ? seedIn(timer.meta) : undefined;
  if (seed === undefined) return false;
  // The message keeps its seed after the parts have ended, when it may wait for a retry or its own
  // delay. Only the job's record can tell, and these credentials may not be allowed to read it.
  const records = readRecords(new Records(await linkOf(bq)), [timer!.id]);
  const [found] = await Array.fromAsync(records).catch(() => []);
  const { state, group } = found?.[1] ?? {};
  return state === "waiting" && group?.seed === seed && group.ended < group.total;
}
