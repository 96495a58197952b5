/**
 * The records of jobs, as the tools show them.
 *
 * @module
 */

import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { linkOf } from "../../companion/admin.ts";
import type { JobStatus } from "../../jobs/mod.ts";
import {
  decodeRecord,
  type JobRecord,
  MAX_ID_LENGTH,
  recordIdOf,
  statusOf,
} from "../../jobs/record.ts";

/** The status of a job. Its result is left out, because that is the application's data. */
export interface FoundJob extends Omit<JobStatus, "result"> {
  /** Its queue; null for an id that was cancelled before it had a record. */
  readonly queue: string | null;
}

/** Returns a record as the tools show it. */
export function foundJobOf(id: string, record: JobRecord): FoundJob {
  const { result: _result, ...status } = statusOf(id, record);
  return { ...status, queue: record.queue ?? null };
}

/** Returns true when a job belongs to one of the queues. Without a list, every job does. */
export function isAmong(
  queues: readonly string[] | undefined,
  { queue }: { readonly queue?: string | null },
): boolean {
  return queues?.some((one) => one === queue) ?? true;
}

/**
 * Returns the jobs with these ids. A store without `find` has none. Nor has one that refuses the call: a login that was
 * made for the search of timers may lack the right, and that is no outage.
 */
export async function jobsWith(bq: BabelQueue, given: readonly string[]): Promise<FoundJob[]> {
  const { calls, names, host: { clock } } = await linkOf(bq);
  const ids = given.filter((id) => id.length <= MAX_ID_LENGTH);
  if (!calls.finds || ids.length === 0) return [];
  const stored = await calls.call(
    "read jobs",
    (store, signal) =>
      store.find!(ids.map((id) => recordIdOf(names.jobs, id)), signal).catch(() => []),
  );
  return stored.flatMap((timer, at) => {
    const record = timer && decodeRecord(timer.data);
    if (record === undefined || record.expiresAtMs <= clock.now()) return [];
    return [foundJobOf(ids[at]!, record)];
  });
}
