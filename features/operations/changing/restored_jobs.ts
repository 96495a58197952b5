/**
 * Undoes `dropped_jobs.ts` for an import: a job that failed because an operator dropped its timer
 * is `waiting` again once that timer is restored.
 *
 * This applies only to jobs without a parent or parts. The drop has counted a parent's parts as
 * ended, so a revived parent would start as soon as its first part finishes.
 *
 * @module
 */

import type { Link } from "../../companion/link.ts";
import { findEntries } from "../../companion/timer_changes.ts";
import { versionOf } from "../../companion/timers/versions.ts";
import {
  decodeRecord,
  type JobRecord,
  MAX_ID_LENGTH,
  recordIdOf,
  UNFINISHED_RETENTION_MS,
} from "../../jobs/record_format.ts";
import { Records, type Write } from "../../jobs/record_store.ts";
import { isOwnedBy, seedOf } from "../../jobs/split_messages.ts";
import type { ParsedMessage } from "../model/message.ts";
import { DROPPED_ERROR } from "./dropped_jobs.ts";

/** What identifies an imported timer and its job. It omits the body, to save memory. */
export interface ImportedTimer {
  readonly messageId: string;
  readonly messageVersion: string;
  /** For a parent's message: the prefix of its parts' ids. */
  readonly seed: string | undefined;
  readonly queue: string;
  readonly urn: string;
  readonly dueAtMs: number;
  readonly cancelable: boolean;
}

/** An imported timer, with the id under which it is now stored. */
export interface RestoredTimer extends ImportedTimer {
  readonly timerId: string;
}

export function toImportedTimer({ id, queue, urn, stored }: ParsedMessage): ImportedTimer {
  const { body, dueAtMs = 0, cancelable = false } = stored;
  const [messageVersion, seed] = [versionOf(body), seedOf(body)];
  return { messageId: id, messageVersion, seed, queue, urn, dueAtMs, cancelable };
}

/** Returns the timers that belong to dropped parents, and are not due yet. */
export function findDroppedParents(
  link: Link,
  timers: readonly ImportedTimer[],
): Promise<ImportedTimer[]> {
  return filterByRecord(link, timers, isDroppedParent);
}

/** Sets dropped jobs back to `waiting`. A job whose timer is already due is left to its worker. */
export async function reviveJobs(link: Link, timers: readonly RestoredTimer[]): Promise<void> {
  const revivable = await filterByRecord(link, timers, isRevivable);
  if (revivable.length === 0) return;
  const records = new Records(link);
  const batchKey = {};
  await Promise.all(revivable.map((timer) => {
    const revive = (record: JobRecord | undefined): Write | undefined =>
      record && isRevivable(record, timer)
        ? { record: toWaitingRecord(record, timer, records.now()) }
        : undefined;
    return records.change(timer.messageId, revive, undefined, batchKey);
  }));
}

function toWaitingRecord(record: JobRecord, timer: RestoredTimer, nowMs: number): JobRecord {
  const { error: _error, cause: _cause, ...keptFields } = record;
  return {
    ...keptFields,
    state: "waiting",
    timerId: timer.timerId,
    updatedAtMs: nowMs,
    // Listings derive the due time from the expiry.
    expiresAtMs: timer.dueAtMs + UNFINISHED_RETENTION_MS,
  };
}

/** Returns the timers that are not due yet, and whose job has a record that `matches`. */
async function filterByRecord<T extends ImportedTimer>(
  link: Link,
  timers: readonly T[],
  matches: (record: JobRecord, timer: T) => boolean,
): Promise<T[]> {
  const nowMs = link.host.clock.now();
  const candidates = timers.filter(({ messageId, dueAtMs }) =>
    dueAtMs > nowMs && messageId.length <= MAX_ID_LENGTH
  );
  const recordIds = candidates.map(({ messageId }) => recordIdOf(link.names.jobs, messageId));
  const entries = await findEntries(link, recordIds);
  return candidates.filter((timer, index) => {
    const entry = entries[index];
    const record = entry && decodeRecord(entry.data);
    return record !== undefined && matches(record, timer);
  });
}

function isRevivable(record: JobRecord, timer: ImportedTimer): boolean {
  return record.group === undefined && record.parentId === undefined && wasDropped(record, timer);
}

function isDroppedParent(record: JobRecord, timer: ImportedTimer): boolean {
  return record.group !== undefined && isOwnedBy(record, timer) && wasDropped(record, timer);
}

/** Returns true if the record is that of the timer's job, and a drop has failed it. */
function wasDropped(record: JobRecord, { queue, urn, messageVersion }: ImportedTimer): boolean {
  const isSameJob = record.queue === queue && (record.urn ?? urn) === urn &&
    (record.messageVersion ?? messageVersion) === messageVersion;
  return isSameJob && record.state === "failed" && record.error?.message === DROPPED_ERROR;
}
