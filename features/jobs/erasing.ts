/**
 * Implements `Jobs.erase`, which removes results, progress and errors from the stored _records_ of
 * a job and its _parts_ (the jobs that it waits for), to any depth. The records themselves stay:
 * without a record, a cancelled job's message would run, and a done job's id could be used again.
 *
 * A pending retry is dropped only when it is due, or by `bq timers drop`, so `erase` returns false
 * until then. If the message was removed without updating the record, as by a purge, the data is
 * erased, but `erase` returns false until the record expires.
 *
 * @module
 */

import { cancelJob, dropIfStillTimer } from "./cancelling.ts";
import { type Groups, partIdsIn } from "./groups.ts";
import { hasOutput } from "./output_fields.ts";
import { isFinal, type JobRecord, withoutHandlerData } from "./record_format.ts";
import type { Edit, Records } from "./record_store.ts";

/**
 * Erases a job and its parts, and cancels any that are unfinished. Returns false while a handler
 * may still store a result. If a call fails partway, calling again completes it.
 */
export async function eraseJob(records: Records, groups: Groups, id: string): Promise<boolean> {
  // Requests that pass the same object as their key may be batched into one call of the store.
  const batchKey = {};
  // Erase each parent before its parts, so that it cannot be retried once a part has lost its result.
  const job = await eraseRecord(records, groups, id, batchKey);
  if (job === undefined) return true;
  await groups.recordPartChange(id, job);
  let isComplete = !mayStillRun(job);
  for (let ids = partIdsIn(job); ids.length > 0;) {
    const parts = await Promise.all(
      ids.map((id) => eraseRecord(records, groups, id, batchKey, job)),
    );
    isComplete &&= !parts.some(mayStillRun);
    ids = parts.flatMap(partIdsIn);
  }
  return isComplete;
}

/**
 * Removes the handlers' data from the finished parts of a failed or cancelled job whose id has just
 * been restarted. The new record does not name them, so a later `erase` would miss them. A restart
 * must not stop a part that still waits, or a failed part's redrive.
 *
 * A part that has parts must never join erased results. If it is unfinished, its parts keep their
 * data. Otherwise its parts that lose a result become cancelled, because it may be redriven or
 * delivered again.
 */
export async function eraseReplacedParts(
  records: Records,
  replaced: JobRecord | undefined,
): Promise<void> {
  if (replaced?.group === undefined || replaced.state === "done") return;
  const batchKey = {};
  for (let ids = partIdsIn(replaced), isNested = false; ids.length > 0; isNested = true) {
    const eraseIfFinal: Edit = (record) => {
      if (record === undefined || !isFinal(record.state)) return undefined;
      const cancel = { state: "cancelled", isDropped: true } as const;
      const mayBeJoined = isNested && record.state === "done" && hasOutput(record);
      return { record: { ...withoutHandlerData(record), ...(mayBeJoined && cancel) } };
    };
    const parts = await Promise.all(
      ids.map((id) => records.change(id, eraseIfFinal, undefined, batchKey)),
    );
    ids = parts.flatMap(({ record }) => isFinal(record?.state) ? partIdsIn(record) : []);
  }
}

/**
 * Erases one record and returns what remains.
 *
 * @param parent For a part, the job that is being erased. Without it, the part's parent is read.
 */
async function eraseRecord(
  records: Records,
  groups: Groups,
  id: string,
  batchKey: object,
  parent?: JobRecord,
): Promise<JobRecord | undefined> {
  const storedJob = await records.read(id, batchKey);
  if (storedJob.record === undefined) return undefined;
  const { state, parentId } = storedJob.record;
  if (!isFinal(state)) await cancelJob(records, groups, id);
  else if (mayStillRun(storedJob.record)) await dropIfStillTimer(records, id, storedJob);
  if (parentId !== undefined) parent ??= (await records.read(parentId)).record;
  const eraseIfFinal: Edit = (record) =>
    record && isFinal(record.state) ? { record: erased(record, parent, records.now()) } : undefined;
  const { record } = await records.change(id, eraseIfFinal, undefined, batchKey);
  if (record?.state === "cancelled") records.link.jobs.cancelCount++;
  return record;
}

/** A cancelled job's handler may be running until its message is gone, which `isDropped` shows. */
function mayStillRun(record: JobRecord | undefined): boolean {
  if (record === undefined) return false;
  return record.state === "cancelled" ? !record.isDropped : !isFinal(record.state);
}

/** Returns a finished record without its handler's data. The state may become `cancelled`. */
function erased(
  record: JobRecord,
  parent: JobRecord | undefined,
  nowMs: number,
): JobRecord {
  const erasedRecord = { ...withoutHandlerData(record) };
  if (mayStillRun(record)) return erasedRecord;
  // The parts of a done job expire with that job, although their own `expiresAtMs` is later. This
  // write would reset a part's expiry to `expiresAtMs`, so lower it to the parent's.
  if (parent?.state === "done") {
    erasedRecord.expiresAtMs = Math.min(erasedRecord.expiresAtMs, parent.expiresAtMs);
  }
  if (erasedRecord.state === "cancelled") return erasedRecord;
  const isResultNeededByParent = record.parentId !== undefined && hasOutput(record);
  if (record.state === "done" && !isResultNeededByParent) return erasedRecord;
  // A failed job could be retried, and a parent would trust a done part that has lost its result.
  // So both become cancelled, and only a message created from now on can use the id again.
  return {
    ...erasedRecord,
    state: "cancelled",
    isDropped: true,
    droppedCreatedAt: erasedRecord.updatedAtMs,
    cancelledAtMs: nowMs,
  };
}
