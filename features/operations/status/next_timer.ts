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

/** A timer that is due this soon runs then at the latest, even if it is a parent. */
const SOON_MS = 30_000;

/**
 * Sets `isParentNext` if a queue's next timer is known to be a parent that still waits for parts.
 * That reads the whole timer, so only a caller that shows its due time should ask.
 *
 * @internal Exported for the CLI.
 */
export async function withParentNoted<Row extends TimedQueueStats>(
  bq: BabelQueue,
  row: Row,
): Promise<Row> {
  const isParent = await isParentNext(bq, row).catch(() => false);
  return isParent ? { ...row, isParentNext: true } : row;
}

async function isParentNext(
  bq: BabelQueue,
  { queue, nextDueAtMs = 0 }: TimedQueueStats,
): Promise<boolean> {
  if (nextDueAtMs <= bq.internals.clock.now() + SOON_MS) return false;
  const [timer] = await Array.fromAsync(scanTimers(bq, queue, { max: 1 }));
  const seed = timer?.stored.dueAtMs === nextDueAtMs ? seedIn(timer.meta) : undefined;
  if (seed === undefined) return false;
  // Every parent's message has a seed, even if its parts have ended and it awaits a retry or its
  // own delay. Only the job's record can tell, and these credentials may not allow reading it.
  const records = readRecords(new Records(await linkOf(bq)), [timer!.id]);
  const [found] = await Array.fromAsync(records);
  const { state, group } = found?.[1] ?? {};
  return state === "waiting" && group?.seed === seed && group.ended < group.total;
}
