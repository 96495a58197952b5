/**
 * Takes a failed job back to `waiting` while an operator redrives or edits its dead letter.
 *
 * The record is written before the message is sent, because afterwards a worker may already have
 * dead-lettered the message again without changing the failed record. As in `retrying.ts`, the same
 * write stores the message as a _timer_, which workers send if the operator's process dies.
 *
 * A parent, a part, or a job whose message goes to another queue stays `failed` until it starts.
 *
 * @module
 */

import type { StoredTimer } from "../companion/store/store.ts";
import { MAX_POSTPONED_MS, type Timer } from "../companion/timers/timer.ts";
import { versionOf } from "../companion/timers/versions.ts";
import { precedesCancel } from "./cancel_fields.ts";
import { type JobRecord, UNFINISHED_RETENTION_MS } from "./record_format.ts";
import type { Edit, Records } from "./record_store.ts";
import { isForeignTo, seedOf } from "./split_messages.ts";

export interface Redrive {
  readonly id: string;
  readonly urn: string;
  readonly queue: string;
  readonly message: Timer["message"];
  readonly retried: NonNullable<JobRecord["retried"]>;
}

/** Returns the timer that holds the message. It is due late enough for the caller to send first. */
export function fallbackTimerOf(records: Records, { queue, message }: Redrive): StoredTimer {
  const nowMs = records.now();
  const timer = records.link.writer.timerOf(queue, message, nowMs, { isNew: false });
  return { ...timer, dueAtMs: nowMs + MAX_POSTPONED_MS };
}

/**
 * Sets the job to `waiting`, and stores `timer`, if the job has failed and the message will run it.
 *
 * @returns The failed record that was replaced, or undefined if nothing was written.
 */
export async function markRedriven(
  records: Records,
  redrive: Redrive,
  timer: StoredTimer,
  batchKey: object,
): Promise<JobRecord | undefined> {
  const { id, urn, queue, retried, message: { body } } = redrive;
  const storedJob = await records.read(id, batchKey);
  const failed = storedJob.record;
  // Another queue may have no worker for jobs, and a job that stayed `waiting` would block its id.
  if (failed?.state !== "failed" || failed.queue !== queue) return undefined;
  if (failed.group !== undefined || failed.parentId !== undefined) return undefined;
  const identity = { urn, seed: seedOf(body), messageVersion: versionOf(body) };
  if (isForeignTo(failed, identity) || precedesCancel(failed, body)) return undefined;
  const { error: _error, cause: _cause, freesIdAtMs: _freesIdAtMs, ...keptFields } = failed;
  const nowMs = records.now();
  const record: JobRecord = {
    ...keptFields,
    state: "waiting",
    attempt: 0,
    urn,
    retried,
    timerId: timer.id,
    updatedAtMs: nowMs,
    expiresAtMs: nowMs + UNFINISHED_RETENTION_MS,
  };
  const written = await records.replace(id, storedJob, { record, timers: [timer] }, batchKey);
  return written && failed;
}

/** Puts the failed record back if the message was not sent, unless the job has changed since. */
export async function undoRedrive(
  records: Records,
  id: string,
  failed: JobRecord,
  timer: StoredTimer,
  batchKey: object,
): Promise<void> {
  const restore: Edit = (record) =>
    record?.state === "waiting" && record.attempt === 0 && record.timerId === timer.id
      ? { record: failed }
      : undefined;
  await records.change(id, restore, undefined, batchKey);
}
