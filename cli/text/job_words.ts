/**
 * The wording about jobs that the commands and the inspector share. A _job_ is a message whose
 * state is kept in a _record_. A job may wait for child jobs, called its _parts_.
 *
 * @module
 */

import type { FoundJob, JobDetails } from "@bq/core/operations";
import { jsonText } from "./printable.ts";
import { shellWord } from "./shell.ts";
import { counted, number } from "./words.ts";

/** The states by which a job list can be filtered. */
export const JOB_STATES: readonly FoundJob["state"][] = [
  "waiting",
  "running",
  "retrying",
  "done",
  "failed",
  "cancelled",
];

/** Shown when a search by state reaches the read limit of one request. */
export const SEARCH_CUT = "Incomplete: there are more records than one request can read.";

/** Shown when the next page of a search must skip records that have the same timestamp. */
export const SEARCH_SKIPS: string =
  "The search pages through job records by expiry time, and too many records of other queues " +
  "expire at the same time. The next page skips the remaining records with that expiry time, so " +
  "the search may miss a job.";

/** Shown when older records went unread, so the list of active jobs may miss a hung job. */
export const MAY_MISS_STUCK_JOBS =
  "A job that has been stuck for over five minutes may be missing from this list.";

/** Shown when a search for unfinished jobs reaches its read limit among finished ones. */
export const MAY_MISS_OLD_JOBS: string =
  "The search skipped the oldest records, which are mostly finished jobs. A job that has not " +
  "changed for six days may be missing from this list.";

/** Explains why old failures are missing from a list. The caller completes the sentence. */
export const FAILURES_EXPIRE: string =
  "A failed job is listed only until its record expires (the workers' keepFailedMs option, " +
  "seven days by default). To find older failures, list the dead letters";

/** Reports that a search found nothing. `isOnlyPage` is false if there are other pages. */
export function noneFound(
  state: FoundJob["state"],
  isOnlyPage: boolean,
  urn: string | undefined,
): string {
  const withUrn = urn === undefined ? "" : " with this URN";
  const scope = isOnlyPage ? "" : " on this page of results";
  return `No ${state} job${withUrn} was found${scope}.${wildcardHint(urn)}`;
}

export function noJobs(urn: string | undefined): string {
  const withUrn = urn === undefined ? "" : " with this URN";
  return `No job${withUrn} is running or waiting for its parts.${wildcardHint(urn)}`;
}

function wildcardHint(urn: string | undefined): string {
  if (urn === undefined || urn.includes("*")) return "";
  return ` To match part of a URN, use *, as in '*${urn}*'.`;
}

/** Shown when the list of active jobs is incomplete, because it reached its read limit. */
export const LIST_INCOMPLETE: string =
  "Incomplete: there are too many records to read them all. Each worker's longest-running jobs " +
  "are listed, and you can look up any job by its id.";

/** The likely reason why a job id was not found. */
export const NO_RECORD: string =
  "it has no record in these queues. If the job has finished, its record may have expired (after " +
  "an hour by default, or seven days if it failed; see the Jobs options keepMs and keepFailedMs)";

/** Follows `NO_RECORD` if there was no outbox to search. The caller says where to set one. */
export const MAY_BE_IN_OUTBOX: string =
  "If you publish through an outbox, the job may still be waiting there. To search it, set 'outbox'";

/** Describes a job that has `outboxRow`. */
export const IN_OUTBOX: string =
  "The job is committed, and waits in the outbox until a relay starts it. If this " +
  "lasts, check that an OutboxRelay runs on its table, with a client that has Jobs.";

/** Returns true if the job has not finished, and so can be cancelled. */
export function isUnfinished({ state }: FoundJob): boolean {
  return state === "waiting" || state === "running" || state === "retrying";
}

/** Returns true if a drop has failed the job, which therefore has no dead letter. */
export function wasDropped({ state, error }: FoundJob): boolean {
  // This text is part of the stored record, and so never changes.
  return state === "failed" && error?.message === "An operator has dropped its message";
}

/**
 * Returns the error of a parent that failed because a part was not done, and otherwise "". The
 * record has no code for this error, so this matches the text from `features/jobs/part_check.ts`.
 */
function storedPartError({ id, state, error }: FoundJob): string {
  const message = state === "failed" ? error?.message ?? "" : "";
  return message.startsWith(`Cannot run job '${id}': its part `) ? message : "";
}

/** Returns true if a parent failed because one of its parts had failed. */
function failedWithPart(job: FoundJob): boolean {
  return storedPartError(job).includes("' has failed");
}

/** Returns true if a parent had a part that no retry could run, at the time when it failed. */
function failedWithLostPart(job: FoundJob): boolean {
  return storedPartError(job).endsWith(". Publish the job again");
}

/** Returns a failed part that was dropped, or that would fail again for a lost part of its own. */
function findLostPart({ failedParts = [] }: JobDetails): JobDetails | undefined {
  return failedParts.find((part) => {
    // An import can restore a dropped part, which then no longer counts as failed.
    const isRestored = failedWithPart(part) && part.parts?.failed === 0;
    return wasDropped(part) || (failedWithLostPart(part) && !isRestored);
  });
}

/**
 * Explains why a parent is failed, from the present state of its parts. It replaces the stored
 * error, whose part, count and advice are outdated once a part is retried or dropped. Returns
 * undefined for a job that did not fail because of a part.
 */
export function currentPartError(job: JobDetails): string | undefined {
  const failedCount = job.parts?.failed;
  if (!failedWithPart(job) || failedCount === undefined) return undefined;
  const lostPart = findLostPart(job);
  const part = lostPart ?? job.failedParts?.[0];
  const reason = lostPart && wasDropped(lostPart)
    ? `Its part '${lostPart.id}' was dropped.`
    : describeFailedParts(failedCount, part?.id);
  if (lostPart || job.cancelledPartCount) return `${reason} Publish the job again.`;
  // A list does not read the parts, so it cannot tell whether a retry would run all of them.
  if (job.failedParts === undefined && (failedCount > 0 || failedWithLostPart(job))) return reason;
  return failedCount === 0
    ? `${reason} This job itself needs a retry.`
    : `${reason} Retry the job, which also retries its failed parts.`;
}

function describeFailedParts(count: number, exampleId: string | undefined): string {
  if (count === 0) return "Its failed parts have since been retried.";
  if (count === 1) {
    return `${
      exampleId === undefined ? "One of its parts" : `Its part '${exampleId}'`
    } has failed.`;
  }
  const example = exampleId === undefined ? "" : `, such as '${exampleId}'`;
  return `${number(count)} of its parts have failed${example}.`;
}

/** Returns true if a retry can help: it runs the job itself, or its failed parts. */
export function canRetry(job: JobDetails): boolean {
  if (job.state === "failed") {
    return !wasDropped(job) && !(failedWithPart(job) && findLostPart(job));
  }
  const { state, failedParts = [], otherParts = [] } = job;
  if (state === "cancelled") return false;
  const hasRetriablePart = failedParts.some((part) => !wasDropped(part));
  const hasFailedNestedPart = otherParts.some(({ parts }) => parts?.failed);
  return hasRetriablePart || hasFailedNestedPart;
}

/** Describes how many of a job's parts have ended, and how; undefined if it has no parts. */
export function partCounts({ state, parts, cancelledPartCount }: JobDetails): string | undefined {
  if (parts === undefined) return undefined;
  const failed = parts.failed ? `, ${number(parts.failed)} failed` : "";
  // A cancelled parent stops counting, and cancels every part that had not ended.
  if (state === "cancelled" && parts.ended < parts.total) {
    const count = cancelledPartCount ?? parts.total - parts.ended;
    return `${number(count)} of ${number(parts.total)} parts cancelled${failed}`;
  }
  const cancelled = cancelledPartCount ? `, ${number(cancelledPartCount)} cancelled` : "";
  return `${number(parts.ended)} of ${number(parts.total)} parts finished${failed}${cancelled}`;
}

/** Describes the listed `otherParts`. A finished part is listed only if it has parts. */
export function otherPartsLabel({ otherParts = [] }: JobDetails): string {
  if (otherParts.every(isUnfinished)) return "unfinished";
  return `${otherParts.some(isUnfinished) ? "unfinished or " : ""}finished with nested parts`;
}

/** Combines `partCounts` and `progressOf`; undefined if the job has neither. */
export function jobProgress(job: JobDetails): string | undefined {
  return [partCounts(job), progressOf(job)].filter(Boolean).join(", ") || undefined;
}

/** Formats the last progress that any attempt reported; undefined if none did. */
export function progressOf({ progress, lastProgress }: JobDetails): string | undefined {
  if (progress !== undefined) return jsonText(progress);
  if (lastProgress === undefined) return undefined;
  return `${jsonText(lastProgress)} (in an earlier attempt)`;
}

export function cancelEffect(job: JobDetails): string {
  return [effectOnJob(job), effectOnParent(job)].filter(Boolean).join(" ");
}

function effectOnParent({ parentId, parentFate }: JobDetails): string | undefined {
  if (parentFate === undefined) return undefined;
  const parent = parentId === undefined ? "a job outside the allowed queues" : `'${parentId}'`;
  const start = parentFate === "starts"
    ? `It is the last unfinished part of ${parent}, which will then start immediately.`
    : `It is a part of ${parent}, which will still start when it has nothing else to wait for.`;
  return `${start} That parent runs without this part if its handler has 'allowFailedParts'. ` +
    "Otherwise it fails, and its message becomes a dead letter. To prevent both, cancel the " +
    "parent instead.";
}

function effectOnJob({ state, parts }: FoundJob): string {
  const unfinishedParts = parts ? parts.total - parts.ended : 0;
  const jobEffect = state === "running"
    ? "The handler's signal will be aborted. Work that is already done will not be rolled back."
    : "The job will not run.";
  return unfinishedParts > 0
    ? `${jobEffect} This also cancels ${counted(unfinishedParts, "unfinished part")}, ` +
      "including any nested parts, at every level."
    : jobEffect;
}

/**
 * Returns the command line that retries a job. For a part it names the topmost failed job, which
 * would otherwise stay failed. `--` stops an id from being read as an option.
 */
export function retryLine(programName: string, job: JobDetails): string {
  const id = job.failedAncestorId ?? job.id;
  return `${programName} jobs retry ${id.startsWith("-") ? "-- " : ""}${shellWord(id)}`;
}

/** Returns the `--where` filter that selects a job's dead letter, quoting the id if necessary. */
export function filterOf({ id }: FoundJob): string {
  return `id=${/^[\w.:-]+$/.test(id) ? id : `"${id.replace(/["\\]/g, "\\$&")}"`}`;
}
