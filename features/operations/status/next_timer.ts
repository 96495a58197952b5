/**
 * Recognizes a _parent_ job among a queue's timers. While a parent waits for its child jobs (its
 * _parts_), it is stored as a timer that is due at their deadline. That is not when it will run.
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
  // Every parent's message has a seed, even if its parts have ended and it awaits a retry or its
  // own delay. Only the job's record can tell, and these credentials may not allow reading it.
  const records = readRecords(new Records(await linkOf(bq)), [timer!.id]);
  const [found] = await Array.fromAsync(records).catch(() => []);
  const { state, group } = found?.[1] ?? {};
  return state === "waiting" && group?.seed === seed && group.ended < group.total;
}
