/**
 * Defines the _record_ of a job, which holds its state, progress and result.
 *
 * A record is stored as JSON in the _companion_, a database alongside the broker. The companion
 * stores _timers_ (entries with a due time, normally delayed messages), so a record is a timer in a
 * queue that no worker serves, due when the record expires. `record_store.ts` reads and writes it.
 *
 * A record takes about 400 bytes in Redis and 1 KB in PostgreSQL, plus its result and progress. Its
 * error is redacted as in a dead letter. The error's causes are stored only if the option
 * `deadLetter.stack` is true. They can contain secrets, so the public status omits them.
 *
 * Subjects such as cancels and parts declare their fields in their own files, with their rules.
 *
 * @module
 */

import { truncateText } from "../../core/shorten.ts";
import { decodeUtf8Lossy, encodeUtf8 } from "../../core/text.ts";
import { messageOf, orUndefined, typeNameOf } from "../../core/thrown.ts";
import type { CompanionHost } from "../../runtime/delivery/companion_link.ts";
import { causeText } from "../companion/workers/error_text.ts";
import type { CancelFields } from "./cancel_fields.ts";
import type { OutputFields } from "./output_fields.ts";
import { type PartFields, toPartCounts } from "./part_fields.ts";
import { parseStored, stringifyStored } from "./record_json.ts";
import type { RestartFields } from "./restart_fields.ts";
import { type EncryptionFields, fromStoredForm, toStoredForm } from "./sealed.ts";
import type { JobsOptions, JobState, JobStatus } from "./types.ts";

/** Unfinished and cancelled records are kept this long past the due time, to outlast a backlog. */
export const UNFINISHED_RETENTION_MS: number = 7 * 86_400_000;

/** The default of the option `keepMs`: how long a done job's record is kept. */
export const DEFAULT_KEEP_MS = 3_600_000;

/** How long a failed job's record is kept if neither `keepFailedMs` nor `keepMs` is set. */
const DEFAULT_KEEP_FAILED_MS = 7 * 86_400_000;

export type Retention = Pick<JobsOptions, "keepMs" | "keepFailedMs">;

/** Maximum length of a job's id, so that it fits into a timer's id. */
export const MAX_ID_LENGTH = 200;

/** The error of a dropped job. `wasDropped` recognizes stored records by it, so never change it. */
export const DROPPED_ERROR = "An operator has dropped its message";

const MAX_ERROR_MESSAGE_LENGTH = 1_000;

/** Where the job's message is. */
interface MessageFields {
  /** The message's queue. A tool that is limited to certain queues uses it to hide other jobs. */
  readonly queue?: string;
  /** Missing in records stored by 0.7.0. */
  readonly urn?: string | undefined;
  /** The id of the timer in which the job's message was stored. */
  readonly timerId?: string | undefined;
  /** True if a worker has started the job around a failover. See `lost_messages.ts`. */
  readonly mayLackMessage?: true | undefined;
}

/** What an operator's tools remember between their runs. */
interface OperatorFields {
  /** Identifies the dead letter that an operator last retried, by body digest and failure time. */
  readonly retried?: { readonly digest: string; readonly failedAtMs: number };
  /** A digest of the filter of an unfinished `planErase`, by which a repeated run finds the job. */
  readonly erasure?: string | undefined;
}

/** The stored state of a job. Times are Unix milliseconds. */
export interface JobRecord
  extends
    Omit<JobStatus, "id" | "parts">,
    MessageFields,
    OutputFields,
    CancelFields,
    RestartFields,
    PartFields,
    EncryptionFields,
    OperatorFields {
  readonly expiresAtMs: number;
  /** For a retrying job: when its backoff ends. Jitter can bring the next attempt forward. */
  readonly retryAtMs?: number | undefined;
  /**
   * The causes of `error`, which only the operator's tools show. A record last written by
   * release 0.10.0 can hold the causes of an earlier error, so this field is valid only while its
   * `updatedAtMs` equals the record's.
   */
  readonly cause?: { readonly text: string; readonly updatedAtMs: number } | undefined;
}

/** Returns the id of the timer that holds a record. `queue` is the queue that holds all records. */
export function recordIdOf(queue: string, id: string): string {
  return `${queue} ${id}`;
}

/** A message without a usable id still runs, but has no record. */
export function isUsableId(id: string): boolean {
  return id !== "" && id.length <= MAX_ID_LENGTH;
}

export function isFinal(state: JobState | undefined): boolean {
  return state === "done" || state === "failed" || state === "cancelled";
}

/** Returns true if a job has failed because an operator dropped its message or timer. */
export function wasDropped(record: JobRecord | undefined): boolean {
  return record?.state === "failed" && record.error?.message === DROPPED_ERROR;
}

type ChangedRecord = Partial<JobRecord> & Pick<JobRecord, "updatedAtMs">;

/** Returns the fields that say how long a record which has just changed is kept. */
export function lifetimeOf(
  record: ChangedRecord,
  retention: Retention = {},
): Pick<JobRecord, "expiresAtMs" | "freesIdAtMs"> {
  const { state, group, parentId, updatedAtMs } = record;
  const isFailureKeptByDefault = state === "failed" && group === undefined &&
    parentId === undefined && (retention.keepFailedMs ?? retention.keepMs) === undefined;
  return {
    expiresAtMs: expiryOf(record, retention),
    freesIdAtMs: isFailureKeptByDefault ? updatedAtMs + DEFAULT_KEEP_MS : undefined,
  };
}

export function expiryOf(
  { state, group, parentId, updatedAtMs, expiresAtMs = 0 }: ChangedRecord,
  retention: Retention = {},
): number {
  const { keepMs = DEFAULT_KEEP_MS } = retention;
  // A `keepMs` that the user has set applies to failed jobs too, unless `keepFailedMs` is set.
  const { keepFailedMs = retention.keepMs ?? DEFAULT_KEEP_FAILED_MS } = retention;
  // The options do not apply to a part, which must outlive its parent's run, or to a failed parent,
  // which needs its parts if it is redriven.
  const usesKeepOptions = parentId === undefined &&
    (state === "done" || (state === "failed" && group === undefined));
  return usesKeepOptions
    ? updatedAtMs + Math.ceil(state === "failed" ? keepFailedMs : keepMs)
    : Math.max(expiresAtMs, updatedAtMs + UNFINISHED_RETENTION_MS);
}

export function withoutHandlerData(record: JobRecord): JobRecord {
  const {
    result: _result,
    resultError: _resultError,
    progress: _progress,
    lastProgress: _lastProgress,
    error: _error,
    cause: _cause,
    ...otherFields
  } = record;
  return otherFields;
}

export function encodeRecord(record: JobRecord): Uint8Array {
  const previous = isFinal(record.state) ? undefined : record.previous;
  return encodeUtf8(stringifyStored(toStoredForm({ ...record, v: 1, previous } as JobRecord)));
}

/** Returns undefined unless the format version `v` is 1, so a bad record cannot block a message. */
export function decodeRecord(data: Uint8Array): JobRecord | undefined {
  const record = orUndefined(() => parseStored(decodeUtf8Lossy(data))) as
    | (JobRecord & { readonly v?: unknown })
    | null
    | undefined;
  return record?.v === 1 ? fromStoredForm(record) : undefined;
}

export function statusOf(id: string, record: JobRecord): JobStatus {
  const { state, attempt, progress, result, resultError, group, updatedAtMs } = record;
  const showsResult = state === "done" || state === "cancelled";
  const error = showsResult && result === undefined && resultError !== undefined
    ? { name: "BabelQueueError", message: resultError }
    : record.error;
  return {
    id,
    state,
    attempt,
    ...(progress !== undefined && { progress }),
    ...(result !== undefined && showsResult && { result }),
    ...(error && { error }),
    ...(group && { parts: toPartCounts(group) }),
    updatedAtMs,
  };
}

/** Builds a record's error fields. Plugins have already removed personal data from `thrown`. */
export function toErrorFields(
  thrown: unknown,
  updatedAtMs: number,
  { storesCauses }: Pick<CompanionHost, "storesCauses">,
): Pick<JobRecord, "error" | "cause"> {
  const message = toStoredMessage(thrown);
  const causes = storesCauses && causeText(thrown);
  return {
    error: { name: typeNameOf(thrown), message },
    cause: causes ? { text: causes, updatedAtMs } : undefined,
  };
}

/** Returns an error's message, shortened so that it fits into a record. */
export function toStoredMessage(thrown: unknown): string {
  return truncateText(messageOf(thrown), MAX_ERROR_MESSAGE_LENGTH).toWellFormed();
}
