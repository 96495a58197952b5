/**
 * Reads every job record for an erasure, a page at a time. It finds the records that have the
 * erasure's tag, and the time at which the other finished jobs will have expired.
 *
 * @module
 */

import { hasOutput } from "../../../jobs/output_fields.ts";
import { isFinal, type JobRecord } from "../../../jobs/record_format.ts";
import type { Records } from "../../../jobs/record_store.ts";
import { END_MS, JobScan, type Position } from "../../reading/job_scan.ts";
import type { Erasure } from "./context.ts";

export interface RecordScan {
  readonly taggedIds: readonly string[];
  /** The record with a handler's data that expires last. */
  readonly lastToExpire: (Position & { readonly queue: string | null }) | undefined;
}

/** @param erasedIds Jobs whose expiry does not count, because the erasure cleans them. */
export async function scanRecords(
  { customer, tracker }: Erasure,
  records: Records,
  erasedIds: Pick<ReadonlySet<string>, "has">,
): Promise<RecordScan> {
  const taggedIds: string[] = [];
  let lastToExpire: RecordScan["lastToExpire"];
  let after: Position | undefined;
  const span = { fromMs: records.now(), untilMs: END_MS };
  // One `JobScan` has a budget, so continue with another until the records end.
  for (let hasMore = true; hasMore;) {
    const scan = new JobScan(records, tracker.signal);
    for await (const page of scan.pages(span, after)) {
      for (const { id, dueAtMs, record } of page) {
        tracker.noteExamined("the job records");
        after = { id, dueAtMs };
        if (record?.erasure === customer.tag) taggedIds.push(id);
        else if (mayHoldFinishedData(record) && !erasedIds.has(id)) {
          lastToExpire = { id, dueAtMs, queue: record?.queue ?? null };
        }
      }
    }
    hasMore = scan.isTruncated;
  }
  return { taggedIds, lastToExpire };
}

export function hasHandlerData(record: Partial<JobRecord>): boolean {
  const { progress, lastProgress, error, cause } = record;
  return hasOutput(record) ||
    [progress, lastProgress, error, cause].some((value) => value !== undefined);
}

/**
 * Returns true if a record may have data of a finished job, whose owner no message shows any more.
 * In an unfinished job's record, that is `previous`: the status of an earlier job with the same id.
 * A record that cannot be read may have anything.
 */
function mayHoldFinishedData(record: JobRecord | undefined): boolean {
  return record === undefined ||
    hasHandlerData(isFinal(record.state) ? record : record.previous ?? {});
}
