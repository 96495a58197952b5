/**
 * Undoes `dropped_jobs.ts` for an import: a job that failed because an operator dropped its timer
 * is `waiting` again once that timer is restored.
 *
 * A _parent_ job waits for other jobs, its _parts_, and counts a dropped part as ended. So an import
 * takes two steps, which make the order of its lines irrelevant:
 *
 * 1. It _reopens_ dropped parts: their parent counts them as unfinished again. A restored part is
 *    reopened unless its parent has started. A restored parent reopens all its dropped parts,
 *    because their lines may come later.
 * 2. It revives the job. If a parent's parts have all ended meanwhile, its timer is brought forward.
 *
 * A job whose timer is already due is not revived here, but by the worker that receives it.
 *
 * @module
 */

import type { Link } from "../../companion/link.ts";
import { findEntries } from "../../companion/timer_restores.ts";
import { versionOf } from "../../companion/timers/versions.ts";
import { Groups, isPartOf, type Part } from "../../jobs/groups.ts";
import {
  decodeRecord,
  isFinal,
  type JobRecord,
  MAX_ID_LENGTH,
  recordIdOf,
  UNFINISHED_RETENTION_MS,
  wasDropped,
} from "../../jobs/record_format.ts";
import { type Edit, Records, type Write } from "../../jobs/record_store.ts";
import { isOwnedBy, seedOf } from "../../jobs/split_messages.ts";
import type { ParsedMessage } from "../model/message.ts";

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
  /** True for a retry or a deferral. A parent then no longer waits for its parts in this timer. */
  readonly wasDelivered: boolean;
}

/** An imported timer, with the id under which it is now stored. */
export interface RestoredTimer extends ImportedTimer {
  readonly timerId: string;
}

interface DroppedJob {
  readonly id: string;
  readonly record: JobRecord;
  readonly timer: RestoredTimer;
}

export function toImportedTimer(message: ParsedMessage): ImportedTimer {
  const { id, queue, urn, attempts, stored: { body, dueAtMs = 0, cancelable = false } } = message;
  const [messageVersion, seed] = [versionOf(body), seedOf(body)];
  // A deferral uses no attempt, but leaves the earlier due time in the body.
  const wasDelivered = attempts > 0 || (message.wasDueAtMs ?? dueAtMs) !== dueAtMs;
  return { messageId: id, messageVersion, seed, queue, urn, dueAtMs, cancelable, wasDelivered };
}

/** Sets the dropped jobs of restored timers back to `waiting`. */
export async function reviveJobs(link: Link, timers: readonly RestoredTimer[]): Promise<void> {
  const droppedJobs = await findDroppedJobs(link, timers);
  if (droppedJobs.length === 0) return;
  const records = new Records(link);
  const groups = new Groups(records);
  const revivableJobs = droppedJobs.filter(({ timer }) => timer.dueAtMs > records.now());
  await reopenParts(groups, [
    ...await filterByUnstartedParent(groups, droppedJobs),
    ...await readDroppedParts(groups, revivableJobs),
  ]);
  const batchKey = {};
  await Promise.all(revivableJobs.map(({ id, timer }) => {
    const revive: Edit = (record) =>
      record && isDroppedJobOf(timer, record)
        ? buildRevival(groups, record, timer, records.now())
        : undefined;
    return records.change(id, revive, undefined, batchKey);
  }));
}

async function findDroppedJobs(
  link: Link,
  timers: readonly RestoredTimer[],
): Promise<DroppedJob[]> {
  const candidates = timers.filter(({ messageId }) => messageId.length <= MAX_ID_LENGTH);
  const recordIds = candidates.map(({ messageId }) => recordIdOf(link.names.jobs, messageId));
  const entries = await findEntries(link, recordIds);
  return candidates.flatMap((timer, index) => {
    const entry = entries[index];
    const record = entry && decodeRecord(entry.data);
    return record && isDroppedJobOf(timer, record) ? [{ id: timer.messageId, record, timer }] : [];
  });
}

/** Returns true if the record is that of the timer's job, and a drop has failed it. */
function isDroppedJobOf(timer: ImportedTimer, record: JobRecord): boolean {
  const { queue, urn, messageVersion, seed } = timer;
  const isSameJob = record.queue === queue && (record.urn ?? urn) === urn &&
    (record.messageVersion ?? messageVersion) === messageVersion;
  // A parent that was published again under its id has other parts.
  const hasSameParts = seed === undefined ? isOwnedBy(record, timer) : seed === record.group?.seed;
  return isSameJob && hasSameParts && wasDropped(record);
}

/** Returns the jobs that are parts of a parent which is waiting or dropped, and has not started. */
async function filterByUnstartedParent(
  groups: Groups,
  jobs: readonly DroppedJob[],
): Promise<DroppedJob[]> {
  const jobsByParent = Map.groupBy(jobs, ({ record }) => record.parentId);
  const parents = await groups.readRecords([...jobsByParent.keys()].flatMap((id) => id ?? []));
  return parents.flatMap(({ id: parentId, record: parent }) => {
    const isUnstarted = parent?.attempt === 0 && (parent.state === "waiting" || wasDropped(parent));
    return isUnstarted ? jobsByParent.get(parentId)!.filter(({ id }) => isPartOf(id, parent)) : [];
  });
}

/** Returns the dropped parts of those jobs that are parents, and have not started. */
async function readDroppedParts(groups: Groups, jobs: readonly DroppedJob[]): Promise<Part[]> {
  const partLists = await Promise.all(
    jobs.filter(({ timer }) => !timer.wasDelivered).map(async ({ record }) =>
      (await groups.readParts(record.group)).filter((part) => wasDropped(part.record))
    ),
  );
  return partLists.flat();
}

async function reopenParts(groups: Groups, parts: readonly Part[]): Promise<void> {
  await Promise.all(
    parts.map(({ id, record }) => groups.recordPartChange(id, { ...record, state: "waiting" })),
  );
  // A worker may have finished a restored part before the write above, so count that part again.
  const endedParts = (await groups.readRecords(parts.map(({ id }) => id)))
    .filter(({ record }) => isFinal(record?.state) && !wasDropped(record));
  await Promise.all(endedParts.map(({ id, record }) => groups.recordPartChange(id, record!)));
}

/** Builds a dropped job's `waiting` record, and an earlier timer for a parent that may start. */
async function buildRevival(
  groups: Groups,
  dropped: JobRecord,
  timer: RestoredTimer,
  nowMs: number,
): Promise<Write> {
  const { error: _error, cause: _cause, ...keptFields } = dropped;
  const { group, parentId, expiresAtMs } = dropped;
  // A part's record must last as long as its parent's, so its expiry never shrinks.
  const minExpiresAtMs = parentId === undefined ? 0 : expiresAtMs;
  const record: JobRecord = {
    ...keptFields,
    state: "waiting",
    timerId: timer.timerId,
    updatedAtMs: nowMs,
    // Listings derive the due time from the expiry.
    expiresAtMs: Math.max(minExpiresAtMs, timer.dueAtMs + UNFINISHED_RETENTION_MS),
  };
  const isDueAtDeadline = group && !timer.wasDelivered && timer.dueAtMs > group.notBeforeMs;
  if (!isDueAtDeadline) return { record };
  return {
    // Reopening a failed parent's part sets `deadlineAtMs`, but this timer has the real deadline.
    record: { ...record, group: { ...group, deadlineAtMs: undefined } },
    timers: group.ended === group.total ? await groups.buildEarlierTimer(record, false) : [],
  };
}
