/**
 * The stored form of a job's record: JSON in a timer of a queue that no worker serves, due when the record expires.
 *
 * @module
 */

import { NonRetriableError } from "../../core/errors.ts";
import { shortened } from "../../core/shorten.ts";
import { messageOf, orUndefined, typeNameOf } from "../../core/thrown.ts";
import type { CompanionHost } from "../../runtime/delivery/companion_link.ts";
import { causeText } from "../companion/workers/error_text.ts";
import type { JobsOptions, JobState, JobStatus } from "./types.ts";

/** An unfinished or cancelled record is kept for so many milliseconds after its job is due, so that it outlasts a backlog. */
export const UNFINISHED_MS: number = 7 * 86_400_000;

/** The default of `keepMs`. */
export const DEFAULT_KEEP_MS = 3_600_000;

/** The times for which finished records are kept. */
export type Retention = Pick<JobsOptions, "keepMs" | "keepFailedMs">;

/** The longest id that fits into the id of a timer. */
export const MAX_ID_LENGTH = 200;

const MAX_BYTES = { result: 65_536, progress: 4_096 } as const;
const MAX_ERROR_LENGTH = 1_000;

/** The parts of a job. */
export interface Group {
  /** The start of their ids. It is random, so that a job which starts anew has new parts. */
  readonly seed: string;
  readonly total: number;
  readonly ended: number;
  /** One bit for each part that has ended, in Base64. */
  readonly bits: string;
  /** The time before which the job does not run, whatever its parts do. */
  readonly notBeforeMs: number;
  /** The number of parts that have failed, and a bit for each. A group of 0.7.0 counts none. */
  readonly failed?: number;
  readonly failedBits?: string | undefined;
  /** The option `deadlineMs`. A group of 0.7.0 has none. */
  readonly deadlineMs?: number;
  /** The time until which a job whose message has come waits for a redriven part. 0.8.0 stored it with every group. */
  readonly deadlineAtMs?: number | undefined;
}

/** Times are Unix milliseconds. */
export interface JobRecord extends Omit<JobStatus, "id" | "parts"> {
  readonly expiresAtMs: number;
  /** The queue of its message, by which a tool that is limited to some queues hides it. */
  readonly queue?: string;
  /** Records of 0.7.0 have none. */
  readonly urn?: string | undefined;
  /** The last progress of an earlier attempt, until there is a new one. */
  readonly lastProgress?: unknown;
  /**
   * The causes of `error`, for the tools alone. Workers of 0.10.0 carry an unknown field along to
   * the next error, so it counts only while the record has the same `updatedAtMs`.
   */
  readonly cause?: { readonly text: string; readonly updatedAtMs: number } | undefined;
  /** `created_at` of the message that has made the progress. */
  readonly progressCreatedAt?: number | undefined;
  /** With `restart: "finished"`: `meta.bq_version` of the only message that may change this record. */
  readonly messageVersion?: string | undefined;
  /** The final status of the start before, for a watcher that has not read it in time. No final record keeps it. */
  readonly previous?: JobStatus | undefined;
  /** The id of the timer in which its message was stored. */
  readonly timerId?: string | undefined;
  /** For a cancelled job: true once its message is gone, so that the id may be used again. */
  readonly isDropped?: true;
  /** `created_at` of the message that was dropped. Only a later message with this id can be a new job. */
  readonly droppedCreatedAt?: number;
  /** The time of a repeated cancel, or of one before the job started anew. No earlier message runs. */
  readonly cancelledAtMs?: number | undefined;
  /** The dead letter from which an operator has last retried the job: the digest of its body, and its time. */
  readonly retried?: { readonly digest: string; readonly failedAtMs: number };
  readonly group?: Group | undefined;
  /** For a part: the id of the job that waits for it. */
  readonly parentId?: string | undefined;
}

/** Returns the id of the timer that holds a record. `queue` is that of all records. */
export function recordIdOf(queue: string, id: string): string {
  return `${queue} ${id}`;
}

export function isFinal(state: JobState | undefined): boolean {
  return state === "done" || state === "failed" || state === "cancelled";
}

/** Returns the time at which a record that has just changed expires. */
export function expiryOf(
  { state, group, parentId, updatedAtMs, expiresAtMs = 0 }:
    & Partial<JobRecord>
    & Pick<JobRecord, "updatedAtMs">,
  { keepMs = DEFAULT_KEEP_MS, keepFailedMs = keepMs }: Retention = {},
): number {
  // A part must outlive its parent's run, and a parent that is redriven needs its parts.
  const isShort = parentId === undefined &&
    (state === "done" || (state === "failed" && group === undefined));
  return isShort
    ? updatedAtMs + Math.ceil(state === "failed" ? keepFailedMs : keepMs)
    : Math.max(expiresAtMs, updatedAtMs + UNFINISHED_MS);
}

export function encodeRecord(record: JobRecord): Uint8Array {
  const previous = isFinal(record.state) ? undefined : record.previous;
  return new TextEncoder().encode(JSON.stringify({ v: 1, ...record, previous }));
}

/** Returns undefined for bytes that are no record of this format, because no record may keep a message from running. */
export function decodeRecord(data: Uint8Array): JobRecord | undefined {
  const record = orUndefined(() => JSON.parse(new TextDecoder().decode(data)));
  return record?.v === 1 ? record : undefined;
}

export function statusOf(id: string, record: JobRecord): JobStatus {
  const { state, attempt, progress, result, error, group, updatedAtMs } = record;
  return {
    id,
    state,
    attempt,
    ...(progress !== undefined && { progress }),
    ...(result !== undefined && (state === "done" || state === "cancelled") && { result }),
    ...(error && { error }),
    ...(group && { parts: countsOf(group) }),
    updatedAtMs,
  };
}

function countsOf({ total, ended, failed }: Group): NonNullable<JobStatus["parts"]> {
  return { total, ended, ...(failed !== undefined && { failed }) };
}

/** Returns the fields of a record for an error. The plugins have removed its personal data already. */
export function failureOf(
  thrown: unknown,
  updatedAtMs: number,
  { storesCauses }: Pick<CompanionHost, "storesCauses">,
): Pick<JobRecord, "error" | "cause"> {
  const message = shortened(messageOf(thrown), MAX_ERROR_LENGTH).toWellFormed();
  const text = storesCauses && causeText(thrown);
  return {
    error: { name: typeNameOf(thrown), message },
    cause: text ? { text, updatedAtMs } : undefined,
  };
}

/**
 * Returns a copy of a handler's value, as a reader of the record will get it.
 *
 * @throws {TypeError} when it is not JSON.
 * @throws {NonRetriableError} when it is too large. Another attempt would end in the same way.
 */
export function storable(value: unknown, what: keyof typeof MAX_BYTES): unknown {
  if (value === undefined) return undefined;
  let text: string;
  try {
    text = JSON.stringify(value, refuseLoss);
  } catch (cause) {
    throw new TypeError(`Cannot store the ${what} of a job: ${messageOf(cause)}`, { cause });
  }
  const max = MAX_BYTES[what];
  const bytes = 3 * text.length > max ? new TextEncoder().encode(text).length : 0;
  if (bytes <= max) return JSON.parse(text);
  throw new NonRetriableError(
    `Cannot store the ${what} of a job: it has ${bytes} bytes, limit ${max}; store it elsewhere, and give a reference`,
  );
}

/** `JSON.stringify` would silently write a Map as `{}`, and NaN as null. */
function refuseLoss(_: string, value: unknown): unknown {
  const kind = Object.prototype.toString.call(value).slice(8, -1);
  if (kind === "Number" && !Number.isFinite(value)) throw new TypeError(`${value} is not JSON`);
  if (/^(Object|Array|String|Number|Boolean|Null|Undefined)$/.test(kind)) return value;
  throw new TypeError(`a value of the type ${kind} is not JSON`);
}
