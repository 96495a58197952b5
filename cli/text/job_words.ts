/**
 * Describes jobs, in the same words for the terminal and the page.
 *
 * @module
 */

import type { FoundJob, JobDetails } from "@bq/core/operations";
import { shellWord } from "./shell.ts";
import { counted, number } from "./words.ts";

/** The states by which jobs are listed. */
export const JOB_STATES: readonly FoundJob["state"][] = [
  "waiting",
  "running",
  "retrying",
  "done",
  "failed",
  "cancelled",
];

/** A search that has reached the limit of a request. */
export const SEARCH_CUT = "Incomplete: there are more records than one request reads.";

/** A search that cannot name the exact place to go on. */
export const SEARCH_SKIPS =
  "Other queues have too many records of one millisecond. The search skips the rest of it, and may miss a job there.";

/** A list that has not read all older records. */
export const STUCK_JOBS = "A job that has hung for over five minutes may be missing.";

/** A search for unfinished jobs that has stopped among the finished ones. */
export const OLD_JOBS =
  "The search skipped the oldest records, which are mostly finished jobs. A job that has not changed for six days may be missing.";

/** Why a list of failures is short. */
export const FAILURES_EXPIRE =
  "The record of a failed job expires after the workers' keepFailedMs, by default an hour. Older failures are in the dead letters";

/** A search without a match. `isWhole` is false for one of several answers. */
export function noneFound(
  state: FoundJob["state"],
  isWhole: boolean,
  urn: string | undefined,
): string {
  const which = urn === undefined ? "" : " with this URN";
  return `No ${state} job${which} was found${isWhole ? "" : " in this part of the records"}.`;
}

/** An empty list. */
export function noJobs(urn: string | undefined): string {
  return `No job${urn === undefined ? "" : " with this URN"} runs, and none waits for its parts.`;
}

/** A list that has stopped reading. */
export const SOME_JOBS =
  "Incomplete: there are too many records to read them all. The oldest runs of each worker are listed, and any job can be shown by its id.";

/** The likely cause of an id without a record. */
export const NO_RECORD =
  "it has no record in these queues; that of a finished job expires, by default after an hour (keepMs, keepFailedMs)";

/** True for a job that a cancel would change. */
export function isUnfinished({ state }: FoundJob): boolean {
  return state === "waiting" || state === "running" || state === "retrying";
}

/** The counts of a job's parts; undefined without parts. */
export function partCounts({ parts }: FoundJob): string | undefined {
  if (parts === undefined) return undefined;
  const failed = parts.failed ? `, ${number(parts.failed)} failed` : "";
  return `${number(parts.ended)} of ${number(parts.total)} parts ended${failed}`;
}

/** The counts of a job's parts, and what its handler has reported; undefined without either. */
export function jobProgress(job: JobDetails): string | undefined {
  return [partCounts(job), progressOf(job)].filter(Boolean).join(", ") || undefined;
}

/** The last progress that any attempt has reported; undefined without one. */
export function progressOf({ progress, lastProgress }: JobDetails): string | undefined {
  if (progress !== undefined) return JSON.stringify(progress);
  if (lastProgress === undefined) return undefined;
  return `${JSON.stringify(lastProgress)} (in an earlier attempt)`;
}

/** What a cancel will do. */
export function cancelEffect({ state, parts }: FoundJob): string {
  const open = parts ? parts.total - parts.ended : 0;
  const own = state === "running"
    ? "Its handler's signal is aborted. What it has done so far is not undone."
    : "It will not run.";
  return open > 0 ? `${own} This also cancels ${counted(open, "unfinished part")}.` : own;
}

/** The command line that retries a job. `command` is the name of the program. */
export function retryLine(command: string, { id }: FoundJob): string {
  return `${command} jobs retry ${id.startsWith("-") ? "-- " : ""}${shellWord(id)}`;
}

/** The filter that selects the dead letter of a job. */
export function filterOf({ id }: FoundJob): string {
  return `id=${/^[\w.:-]+$/.test(id) ? id : `"${id.replace(/["\\]/g, "\\$&")}"`}`;
}
