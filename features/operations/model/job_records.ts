/**
 * Reads job records for the operator tools. A _job_ is a message whose state is recorded in the
 * _companion_, a store alongside the broker.
 *
 * @module
 */

import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { linkOf } from "../../companion/admin.ts";
import { findInPieces } from "../../companion/store/find_pieces.ts";
import type { JobStatus } from "../../jobs/mod.ts";
import {
  decodeRecord,
  type JobRecord,
  MAX_ID_LENGTH,
  recordIdOf,
  statusOf,
} from "../../jobs/record_format.ts";
import { Sealed } from "../../jobs/sealed.ts";

/** The status of a job. Its result is left out, because that is the application's data. */
export interface FoundJob extends Omit<JobStatus, "result"> {
  /** The job's queue. Null if the id was cancelled before it had a record. */
  readonly queue: string | null;
}

export function foundJobOf(id: string, record: JobRecord): FoundJob {
  const { result: _result, ...status } = statusOf(id, record);
  if (status.progress !== undefined) status.progress = hideIfSealed(status.progress);
  return { ...status, queue: record.queue ?? null };
}

/** The tools never decrypt a job's progress. */
export function hideIfSealed(progress: unknown): unknown {
  return progress instanceof Sealed ? "[encrypted]" : progress;
}

/** Returns true if the job belongs to one of `queues`, or if no list is given. */
export function isInQueues(
  queues: readonly string[] | undefined,
  { queue }: { readonly queue?: string | null },
): boolean {
  return queues?.some((name) => name === queue) ?? true;
}

/**
 * Returns the unexpired jobs with these ids. The result is empty if the store's `find` rejects.
 * Credentials created only for searching timers may not be allowed to read jobs, so the error is
 * caught inside `calls.call`, where it does not count as a companion outage.
 *
 * @param onUnreadable Called after such an error.
 */
export async function findJobsById(
  bq: BabelQueue,
  requestedIds: readonly string[],
  onUnreadable?: () => void,
): Promise<FoundJob[]> {
  const { calls, names, host: { clock } } = await linkOf(bq);
  const ids = requestedIds.filter((id) => id.length <= MAX_ID_LENGTH);
  let isUnreadable = false;
  const pieces = findInPieces(
    ids.map((id) => recordIdOf(names.jobs, id)),
    (keys, maxBytes) =>
      calls.call("read jobs", (store, signal) =>
        store.find(keys, signal, maxBytes).catch(() => {
          isUnreadable = true;
          return keys.map(() => undefined);
        })),
  );
  const jobs: FoundJob[] = [];
  for await (const { start, entries } of pieces) {
    if (isUnreadable) {
      onUnreadable?.();
      return [];
    }
    for (const [index, entry] of entries.entries()) {
      const record = entry && decodeRecord(entry.data);
      if (record === undefined || record.expiresAtMs <= clock.now()) continue;
      jobs.push(foundJobOf(ids[start + index]!, record));
    }
  }
  return jobs;
}
