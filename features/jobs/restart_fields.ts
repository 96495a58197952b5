/**
 * Defines the fields of a job's stored _record_ that let its id be used again. Each use of the id
 * is a _start_. `starts.ts` explains how the messages of different starts are told apart.
 *
 * @module
 */

import type { JobStatus } from "./types.ts";

export interface RestartFields {
  /** From this time on, a failed job's id counts as unused. Ignored in any other state. */
  readonly freesIdAtMs?: number | undefined;
  /** With `restart: "finished"`: `meta.bq_version` of the only message that may change the job. */
  readonly messageVersion?: string | undefined;
  /** The final status before a restart, for a watcher that missed it. Final records omit it. */
  readonly previous?: JobStatus | undefined;
  /** The tokens of outbox rows with this id that must start no job. See `outbox_rows.ts`. */
  readonly spentRows?: readonly string[] | undefined;
}

/**
 * Returns false if a job's id is unused, or counts as unused because the job failed long enough
 * ago. That failure is kept only for `status`, lists and retries. It must not stop a publish or a
 * cancel, or be taken for the outcome of a message that has no record yet.
 */
export function holdsId<T extends RestartFields & Pick<JobStatus, "state">>(
  record: T | undefined,
  nowMs: number,
): record is T {
  if (record?.state !== "failed") return record !== undefined;
  return nowMs < (record.freesIdAtMs ?? Infinity);
}

/**
 * Returns true if the record belongs to a different start than the message.
 * `message.messageVersion` may be a getter that decodes the body, so it is read only if the record
 * has a version.
 */
export function belongsToOtherStart(
  record: RestartFields | undefined,
  message: { readonly messageVersion?: string | undefined },
): boolean {
  return record?.messageVersion !== undefined && record.messageVersion !== message.messageVersion;
}
