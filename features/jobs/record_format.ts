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
 * The result and progress may be encrypted; see `sealed.ts`.
 *
 * @module
 */

import { assertStorable } from "../../core/json.ts";
import { truncateText } from "../../core/shorten.ts";
import { decodeUtf8Lossy, encodeUtf8 } from "../../core/text.ts";
import { messageOf, orUndefined, typeNameOf } from "../../core/thrown.ts";
import type { CompanionHost } from "../../runtime/delivery/companion_link.ts";
import { causeText } from "../companion/workers/error_text.ts";
import { parseStored, stringifyStored, stringifyValue } from "./record_json.ts";
import { fromStoredForm, toStoredForm } from "./sealed.ts";
import type { JobsOptions, JobState, JobStatus } from "./types.ts";

/** Unfinished and cancelled records are kept this long past the due time, to outlast a backlog. */
export const UNFINISHED_RETENTION_MS: number = 7 * 86_400_000;

/** How long after its expiry a cancelled record still stops a message that was never dropped. */
const EXPIRED_CANCEL_RETENTION_MS = 365 * 86_400_000;

/** The default of the option `keepMs`: how long a done job's record is kept. */
export const DEFAULT_KEEP_MS = 3_600_000;

/** How long a failed job's record is kept if neither `keepFailedMs` nor `keepMs` is set. */
const DEFAULT_KEEP_FAILED_MS = 7 * 86_400_000;

export type Retention = Pick<JobsOptions, "keepMs" | "keepFailedMs">;

/** Maximum length of a job's id, so that it fits into a timer's id. */
export const MAX_ID_LENGTH = 200;

/** The error of a dropped job. `wasDropped` recognizes stored records by it, so never change it. */
export const DROPPED_ERROR = "An operator has dropped its message";

const MAX_BYTES_BY_FIELD = { result: 1_048_576, progress: 4_096 } as const;
/** A parent holds all its parts' results in memory, so they share this many bytes equally. */
const MAX_BYTES_OF_ALL_PARTS = 64 * 1_048_576;
const MIN_BYTES_OF_ONE_PART = 65_536;
const MAX_ERROR_MESSAGE_LENGTH = 1_000;

/** Tracks the _parts_ of a job: the jobs that this one, their _parent_, waits for. */
export interface Group {
  /** The prefix of the parts' ids. It is random, so that a restarted parent gets new parts. */
  readonly seed: string;
  readonly total: number;
  /** The number of parts that are done, failed or cancelled. */
  readonly ended: number;
  /** One bit for each part that has ended, lowest bit first, in Base64. */
  readonly bits: string;
  /** The parent does not run before this time, even if all parts have ended. */
  readonly notBeforeMs: number;
  /** The count and bit set of the failed parts. Groups stored by release 0.7.0 have neither. */
  readonly failed?: number;
  readonly failedBits?: string | undefined;
  /**
   * How long the parent waits for its parts, if its publisher has chosen that. Releases 0.8.0 to
   * 0.18.0 stored the default too.
   */
  readonly deadlineMs?: number | undefined;
  /**
   * If the parent's message has already arrived, it waits for redriven parts until this time.
   * Release 0.8.0 stored the field in every group.
   */
  readonly deadlineAtMs?: number | undefined;
  /** Set if a worker created the parts. It identifies the message that the worker had received. */
  readonly splitFrom?: { readonly consumer: string; readonly createdAtMs: number | null };
}

/** The stored state of a job. Times are Unix milliseconds. */
export interface JobRecord extends Omit<JobStatus, "id" | "parts"> {
  readonly expiresAtMs: number;
  /** The message's queue. A tool that is limited to certain queues uses it to hide other jobs. */
  readonly queue?: string;
  /** Missing in records stored by 0.7.0. */
  readonly urn?: string | undefined;
  /** Why the handler's result was not stored. The status shows it as the `error` of a done job. */
  readonly resultError?: string | undefined;
  /** For a done part: true if `idempotent` or `withTransaction` skipped its handler. */
  readonly wasSkipped?: true | undefined;
  /** From this time on, a failed job's id counts as unused. Ignored in any other state. */
  readonly freesIdAtMs?: number | undefined;
  /** For a retrying job: when its backoff ends. Jitter can bring the next attempt forward. */
  readonly retryAtMs?: number | undefined;
  /** The last progress of an earlier attempt. It is kept until new progress is reported. */
  readonly lastProgress?: unknown;
  /**
   * The causes of `error`, which only the operator's tools show. A record last written by
   * release 0.10.0 can hold the causes of an earlier error, so this field is valid only while its
   * `updatedAtMs` equals the record's.
   */
  readonly cause?: { readonly text: string; readonly updatedAtMs: number } | undefined;
  /** `created_at` of the message whose handler reported the progress. */
  readonly progressCreatedAt?: number | undefined;
  /** With `restart: "finished"`: `meta.bq_version` of the only message that may change the job. */
  readonly messageVersion?: string | undefined;
  /** The final status before a restart, for a watcher that missed it. Final records omit it. */
  readonly previous?: JobStatus | undefined;
  /** The id of the timer in which the job's message was stored. */
  readonly timerId?: string | undefined;
  /** True if a worker has started the job around a failover. See `lost_messages.ts`. */
  readonly mayLackMessage?: true | undefined;
  /** For a cancelled job: true once its message is gone, so that the id may be used again. */
  readonly isDropped?: true;
  /** `created_at` of the dropped message. Only a later message with this id can be a new job. */
  readonly droppedCreatedAt?: number;
  /** The time of a repeated cancel, or of a cancel before a restart. Older messages do not run. */
  readonly cancelledAtMs?: number | undefined;
  /** The tokens of outbox rows with this id that must start no job. See `outbox_rows.ts`. */
  readonly spentRows?: readonly string[] | undefined;
  /** Identifies the dead letter that an operator last retried, by body digest and failure time. */
  readonly retried?: { readonly digest: string; readonly failedAtMs: number };
  /** A digest of the filter of an unfinished `planErase`, by which a repeated run finds the job. */
  readonly erasure?: string | undefined;
  readonly group?: Group | undefined;
  /** For a part: the id of the job that waits for it. */
  readonly parentId?: string | undefined;
  /** For a part: the limit of its result, if its siblings leave it less than a job's usual limit. */
  readonly maxResultBytes?: number | undefined;
  /** For a part that an encrypted job has created on its own queue. See `sealing.ts`. */
  readonly inheritsEncryption?: true | undefined;
  /** For any other part of an encrypted job: what identifies that job's handler. */
  readonly encryptedParent?: { readonly urn: string; readonly queue: string } | undefined;
  /** For a part with an encrypted result: true once no parent needs it. See `sealed.ts`. */
  readonly isJoined?: true;
  /** For a failed part of a done parent: true if it is kept, and may be retried, without it. */
  readonly outlivesParent?: true;
  /**
   * For a parent or a part: the time of the activity for which its tree was last renewed, which may
   * be the end of a delay. The default is the message's creation. See `renewals.ts`.
   */
  readonly renewedAtMs?: number | undefined;
}

/** What a handler's return leaves in the record. Neither field is set if it returned nothing. */
export type HandlerOutput = Pick<JobRecord, "result" | "resultError">;

/** Returns true if there is a result, or the reason why it was not stored. */
export function hasOutput(output: HandlerOutput | undefined): boolean {
  return output?.result !== undefined || output?.resultError !== undefined;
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

/**
 * Returns false if a job's id is unused, or counts as unused because the job failed long enough ago.
 * That failure is kept only for `status`, lists and retries. It must not stop a publish or a cancel,
 * or be taken for the outcome of a message that has no record yet.
 */
export function holdsId(record: JobRecord | undefined, nowMs: number): record is JobRecord {
  if (record?.state !== "failed") return record !== undefined;
  return nowMs < (record.freesIdAtMs ?? Infinity);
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

/**
 * Returns the time until which an expired record must stay in the store. Only a cancelled job whose
 * message may still be waiting outlasts its expiry.
 */
export function keptUntilMs({ state, isDropped, expiresAtMs }: JobRecord): number {
  return expiresAtMs + (state === "cancelled" && !isDropped ? EXPIRED_CANCEL_RETENTION_MS : 0);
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

function toPartCounts({ total, ended, failed }: Group): NonNullable<JobStatus["parts"]> {
  return { total, ended, ...(failed !== undefined && { failed }) };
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

/** Returns the `maxResultBytes` of each of this many parts, or undefined for the usual limit. */
export function resultLimitOfParts(total: number): number | undefined {
  const share = Math.max(MIN_BYTES_OF_ONE_PART, Math.floor(MAX_BYTES_OF_ALL_PARTS / total));
  return share < MAX_BYTES_BY_FIELD.result ? share : undefined;
}

/**
 * Validates a handler's result or progress, and returns the copy that readers will see.
 *
 * @param isPersonal If true, an error quotes nothing from the value. Even a key can be an address.
 * @param maxBytes The limit of the value's JSON, before any encryption.
 * @throws {TypeError} if the value is too large, or JSON would lose a part of it.
 */
export function toStorable(
  value: unknown,
  field: keyof typeof MAX_BYTES_BY_FIELD,
  isPersonal: boolean,
  maxBytes: number = MAX_BYTES_BY_FIELD[field],
): unknown {
  if (value === undefined) return undefined;
  const refusal = (reason: string, options?: ErrorOptions): TypeError =>
    new TypeError(`Cannot store the ${field} of a job: ${reason}`, options);
  let json: string | undefined;
  try {
    assertStorable(value, `/${field}`);
    json = stringifyValue(value);
  } catch (cause) {
    const reason = messageOf(cause);
    if (isPersonal) throw refusal(withoutQuotes(reason));
    throw refusal(reason.replace(/^Cannot encode (\S+): /, "at $1, "), { cause });
  }
  if (json === undefined) throw refusal(`JSON cannot represent this ${typeof value}`);
  // A UTF-16 code unit takes at most three bytes in UTF-8, so short text needs no measuring.
  const measuredBytes = 3 * json.length > maxBytes ? new TextEncoder().encode(json).length : 0;
  if (measuredBytes > maxBytes) {
    const cure = "store it elsewhere, and give a reference";
    const why = maxBytes < MAX_BYTES_BY_FIELD[field] ? ", because a job's parts share 64 MiB" : "";
    throw refusal(`it has ${measuredBytes} bytes, limit ${maxBytes}${why}; ${cure}`);
  }
  return parseStored(json);
}

/** Removes the path from an error of `assertStorable`, and whatever a getter or `toJSON` threw. */
function withoutQuotes(reason: string): string {
  const isReadError = !reason.startsWith("Cannot encode /") || reason.includes("reading it failed");
  return isReadError ? "reading it failed" : reason.split(": ").at(-1)!;
}
