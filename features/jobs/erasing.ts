/**
 * Implements `Jobs.erase`, which removes results, progress and errors from the stored _records_ of
 * a job and its _parts_ (the jobs that it waits for). The records themselves stay: without a
 * record, a cancelled job's message would run, and a done job's id could be used again.
 *
 * @module
 */

import { cancelJob, dropIfStillTimer } from "./cancelling.ts";
import { type Groups, partIdsOf } from "./groups.ts";
import { isFinal, type JobRecord } from "./record.ts";
import type { Edit, Records } from "./records.ts";

/**
 * Erases a job and its parts, and cancels any that are unfinished. Returns false while a handler
 * may still store a result. If a call fails partway, calling again completes it.
 */
export async function eraseJob(records: Records, groups: Groups, id: string): Promise<boolean> {
  const batchKey = {};

  /** Erases one record, and returns its new contents. */
  async function eraseRecord(id: string, parent?: JobRecord): Promise<JobRecord | undefined> {
    const found = await records.read(id, batchKey);
    if (found.record === undefined) return undefined;
    const { state, parentId } = found.record;
    if (!isFinal(state)) await cancelJob(records, groups, id);
    else if (mayStillRun(found.record)) await dropIfStillTimer(records, id, found);
    if (parentId !== undefined) parent ??= (await records.read(parentId)).record;
    const edit: Edit = (record) =>
      record && isFinal(record.state)
        ? { record: withoutHandlerData(record, parent, records.now()) }
        : undefined;
    return (await records.change(id, edit, undefined, batchKey)).record;
  }

  // Erase the parent first, so that it cannot be retried once a part has lost its result.
  const job = await eraseRecord(id);
  if (job === undefined) return true;
  await groups.partChanged(id, job);
  const partIds = job.group ? partIdsOf(job.group) : [];
  const parts = await Promise.all(partIds.map((partId) => eraseRecord(partId, job)));
  return ![job, ...parts].some(mayStillRun);
}

function mayStillRun(record: JobRecord | undefined): boolean {
  if (record === undefined) return false;
  return record.state === "cancelled" ? !record.isDropped : !isFinal(record.state);
}

/** Returns a finished record without its handler's data. The state may become `cancelled`. */
function withoutHandlerData(
  record: JobRecord,
  parent: JobRecord | undefined,
  nowMs: number,
): JobRecord {
  const {
    result: _result,
    progress: _progress,
    lastProgress: _last,
    error: _error,
    cause: _cause,
    ...kept
  } = record;
  if (mayStillRun(record)) return kept;
  // The store removes the parts of a done job together with that job, although their records name
  // a later expiry. Writing that expiry back would keep them longer.
  if (parent?.state === "done") kept.expiresAtMs = Math.min(kept.expiresAtMs, parent.expiresAtMs);
  if (kept.state === "cancelled") return kept;
  if (kept.state === "done" && kept.parentId === undefined) return kept;
  // A failed job could be retried, and a parent would trust a done part that has no result. So
  // both become cancelled, and only a message created from now on can use the id again.
  return {
    ...kept,
    state: "cancelled",
    isDropped: true,
    droppedCreatedAt: kept.updatedAtMs,
    cancelledAtMs: nowMs,
  };
}
