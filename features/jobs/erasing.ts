/**
 * Removes what handlers have stored in the records of a job and its parts. The records themselves
 * stay: without one, the message of a cancelled job would run, and a done job's id would be free.
 *
 * @module
 */

import { cancelJob, dropTimer } from "./cancelling.ts";
import { type Groups, partIdsOf } from "./groups.ts";
import { isFinal, type JobRecord } from "./record.ts";
import type { Edit, Records } from "./records.ts";

/** Returns false while a handler may still store a result. A repeat completes a call that failed on the way. */
export async function eraseJob(records: Records, groups: Groups, id: string): Promise<boolean> {
  const caller = {};

  /** Erases one record, and returns it as it is afterwards. */
  async function erase(id: string, parent?: JobRecord): Promise<JobRecord | undefined> {
    const found = await records.read(id, caller);
    if (found.record === undefined) return undefined;
    const { state, parentId } = found.record;
    if (!isFinal(state)) await cancelJob(records, groups, id);
    else if (mayStillRun(found.record)) await dropTimer(records, id, found);
    if (parentId !== undefined) parent ??= (await records.read(parentId)).record;
    const edit: Edit = (record) =>
      record && isFinal(record.state)
        ? { record: erased(record, parent, records.now()) }
        : undefined;
    return (await records.change(id, edit, undefined, caller)).record;
  }

  // The parent goes first, so that it cannot be retried once a part has lost its result.
  const job = await erase(id);
  if (job === undefined) return true;
  await groups.partChanged(id, job);
  const partIds = job.group ? partIdsOf(job.group) : [];
  const parts = await Promise.all(partIds.map((partId) => erase(partId, job)));
  return ![job, ...parts].some(mayStillRun);
}

function mayStillRun(record: JobRecord | undefined): boolean {
  if (record === undefined) return false;
  return record.state === "cancelled" ? !record.isDropped : !isFinal(record.state);
}

/** Returns a finished record without the data of its handler. */
function erased(record: JobRecord, parent: JobRecord | undefined, nowMs: number): JobRecord {
  const {
    result: _result,
    progress: _progress,
    lastProgress: _last,
    error: _error,
    cause: _cause,
    ...kept
  } = record;
  if (mayStillRun(record)) return kept;
  // The store removes the parts of a done job together with it, although their records name a
  // later time. Writing that time again would keep them for longer.
  if (parent?.state === "done") kept.expiresAtMs = Math.min(kept.expiresAtMs, parent.expiresAtMs);
  if (kept.state === "cancelled") return kept;
  if (kept.state === "done" && kept.parentId === undefined) return kept;
  // A failed job could be retried, and a parent would trust a done part that has no result.
  // Both become cancelled. Only a message that is made from now on can use the id again.
  return {
    ...kept,
    state: "cancelled",
    isDropped: true,
    droppedCreatedAt: kept.updatedAtMs,
    cancelledAtMs: nowMs,
  };
}
