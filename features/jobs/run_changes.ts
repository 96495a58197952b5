/**
 * Decides what a _run_ (one pass of a job's message through the plugins and the handler) may change
 * in the job's stored _record_, and builds the new record.
 *
 * Other writers compete for the record: a cancel, a duplicate of the message, or the next attempt.
 * So `JobRun` calls these functions again whenever its compare-and-swap finds a newer record.
 *
 * @module
 */

import type { MessageContext } from "../../runtime/api/context.ts";
import { MAX_DELAY_MS } from "../../runtime/api/retry.ts";
import { lostMessageFlag } from "./lost_messages.ts";
import { type HandlerOutput, hasOutput } from "./output_fields.ts";
import {
  isFinal,
  type JobRecord,
  lifetimeOf,
  type Retention,
  toErrorFields,
  UNFINISHED_RETENTION_MS,
} from "./record_format.ts";
import type { Records } from "./record_store.ts";
import { hasOtherUrn, isForeignTo, isOwnedBy, type MessageOfJob } from "./split_messages.ts";

/**
 * When a delayed job becomes due, its record must last at least this much longer. The records of a
 * parent's parts do not follow the parent's retry delay.
 */
export const MIN_RETENTION_WHEN_DUE_MS: number = UNFINISHED_RETENTION_MS / 2;

export interface RunChange extends Pick<JobRecord, "state" | "wasSkipped">, HandlerOutput {
  /** What a failed attempt threw. It is wrapped because the thrown value can be undefined. */
  readonly failure?: { readonly error: unknown };
  /** The time until the job's next run, which the record must outlast. */
  readonly delayMs?: number;
}

/** What the rules need to know about the run that makes a change. */
export interface ChangingRun extends MessageOfJob {
  readonly attempt: number;
  readonly createdAtMs: number | undefined;
  /** True until a redriven job's first write, which may take the record out of `failed`. */
  readonly isRevivingFailedJob: boolean;
  /** Set once the handler has returned. */
  readonly handlerOutput: HandlerOutput | undefined;
  /** The progress to store, if this run has any. */
  readonly stagedProgress: { readonly value: unknown } | undefined;
}

/** Decides whether a change still applies to the record: in full, only with its result, or not. */
export function judgeChange(
  record: JobRecord | undefined,
  change: RunChange,
  run: ChangingRun,
): "apply" | "addResult" | "skip" {
  if (isForeignTo(record, run)) return "skip";
  // Another URN's job may have ended during this run. Only a redrive may change a job's URN.
  if (hasOtherUrn(record, run) && !run.isRevivingFailedJob) return "skip";
  if (record === undefined) {
    // A parent whose record has expired would not own a new one, so it stores only how it ends.
    return run.seed === undefined || isFinal(change.state) ? "apply" : "skip";
  }
  // A duplicate of the message may have been skipped as already processed, and stored `done`
  // first, without a result.
  if (record.state === "done") return addsResult(record, change) ? "addResult" : "skip";
  if (record.state === "cancelled") return "skip";
  if (run.isRevivingFailedJob) return "apply";
  if (record.state === "failed") {
    // A success overrides `failed`: a duplicate may have failed or been dropped during this run.
    return change.state === "done" && run.handlerOutput !== undefined ? "apply" : "skip";
  }
  // The write after a timeout is not awaited, so a later attempt may have written first.
  return change.state === "retrying" && run.attempt < record.attempt ? "skip" : "apply";
}

/** Returns true if a done record lacks the outcome of its handler, and `change` has it. */
export function addsResult(record: JobRecord, change: RunChange): boolean {
  if (record.result !== undefined) return false;
  const hasHandlerRun = change.state === "done" && !change.wasSkipped;
  return hasOutput(change) || (record.wasSkipped === true && hasHandlerRun);
}

export function withResult(record: JobRecord, { result, resultError }: RunChange): JobRecord {
  return { ...record, result, resultError, wasSkipped: undefined };
}

/** Returns the record with a change applied in full. */
export function changedRecord(
  record: JobRecord | undefined,
  { failure, delayMs = 0, ...change }: RunChange,
  run: ChangingRun,
  ctx: MessageContext,
  records: Records,
  retention: Retention,
): JobRecord {
  const { attempt, queue, urn } = ctx;
  const oldFields: Partial<JobRecord> = record ?? {};

  // `progress` shows only the current attempt. Older progress moves to `lastProgress`, so that a
  // handler can still resume from it.
  const resumePoint = findResumableProgress(record, run, queue);
  const isOfThisAttempt = attempt === oldFields.attempt && resumePoint === oldFields.progress;
  const storedProgress = isOfThisAttempt ? resumePoint : undefined;
  const ownProgress = run.stagedProgress;
  const progress = ownProgress ? ownProgress.value : storedProgress;
  const isLastProgressObsolete = progress !== undefined || change.state === "done";

  const updatedAtMs = records.now();
  const startsJob = oldFields.state === undefined || oldFields.state === "failed";
  const mayLackMessage = startsJob ? lostMessageFlag(records.link, ctx) : oldFields.mayLackMessage;
  const errorFields = failure && toErrorFields(failure.error, updatedAtMs, records.link.host);
  // Each of these replaces the old record's field, so an undefined value erases that field.
  const changedFields = {
    error: errorFields?.error,
    cause: errorFields?.cause,
    attempt,
    queue,
    urn,
    progress,
    mayLackMessage: isFinal(change.state) ? undefined : mayLackMessage,
    lastProgress: isLastProgressObsolete ? undefined : resumePoint,
    progressCreatedAt: ownProgress ? run.createdAtMs : oldFields.progressCreatedAt,
    retryAtMs: change.state === "retrying" ? updatedAtMs + capDelay(delayMs) : undefined,
    updatedAtMs,
  };

  const { group, parentId, expiresAtMs = 0 } = oldFields;
  const keptFromMs = updatedAtMs + addedRetentionMs(delayMs);
  const lifetime = lifetimeOf(
    { state: change.state, group, parentId, expiresAtMs, updatedAtMs: keptFromMs },
    retention,
  );
  // This runs for every job, and each further spread would copy the record slowly.
  return Object.assign({ ...record }, change, changedFields, lifetime) as JobRecord;
}

/**
 * Returns the record's latest progress, unless the job is done or the progress came from another
 * message with this id. Ids coincide when an event reaches two queues, or when an id is reused.
 */
export function findResumableProgress(
  record: JobRecord | undefined,
  run: ChangingRun,
  queue: string,
): unknown {
  if (record === undefined || record.state === "done") return undefined;
  const progress = record.progress === undefined ? record.lastProgress : record.progress;
  if (progress === undefined || !isOwnedBy(record, run)) return undefined;
  const { progressCreatedAt = run.createdAtMs } = record;
  return record.queue === queue && progressCreatedAt === run.createdAtMs ? progress : undefined;
}

/** Listings read records in the order of their expiry, so only a long delay is added to it. */
function addedRetentionMs(delayMs: number): number {
  const isLongDelay = UNFINISHED_RETENTION_MS - delayMs < MIN_RETENTION_WHEN_DUE_MS;
  return isLongDelay ? capDelay(delayMs) : 0;
}

function capDelay(delayMs: number): number {
  return Math.ceil(Math.min(delayMs, MAX_DELAY_MS));
}
