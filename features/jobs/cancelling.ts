/**
 * Cancels a job, and its parts.
 *
 * @module
 */

import { type Groups, partIdsOf } from "./groups.ts";
import { isFinal, type JobRecord, UNFINISHED_MS } from "./record.ts";
import type { Found, Records } from "./records.ts";

/** Returns true if the job was known and had not ended. A repeat completes a cancel that failed on the way. */
export async function cancelJob(records: Records, groups: Groups, id: string): Promise<boolean> {
  const { found, wasUnfinished } = await markCancelled(records, id);
  const { state, group, parentId, timerId } = found.record!;
  if (state !== "cancelled") return false;
  if (parentId !== undefined) await groups.partEnded(parentId, id);
  const caller = {};
  await Promise.all(
    (group ? partIdsOf(group) : []).map((one) => markCancelled(records, one, caller)),
  );
  // Any other message is dropped by the worker that receives it.
  const isRemoved = timerId !== undefined &&
    await records.call("cancel a timer", (store, signal) => store.cancel(timerId, signal));
  if (isRemoved) await markDropped(records, id, found);
  return wasUnfinished;
}

/** Notes that the message of a cancelled job is gone. */
export async function markDropped(records: Records, id: string, known: Found): Promise<void> {
  await records.change(
    id,
    (record) =>
      record?.state === "cancelled" && !record.isDropped
        ? { record: { ...record, isDropped: true } }
        : undefined,
    known,
  );
}

/** An id without a record gets one, because another SDK or the outbox may have published its message. */
async function markCancelled(
  records: Records,
  id: string,
  caller?: object,
): Promise<{ found: Found; wasUnfinished: boolean }> {
  let before: JobRecord | undefined;
  const found = await records.change(
    id,
    (record) => {
      before = record;
      if (isFinal(record?.state)) return undefined;
      const updatedAtMs = records.now();
      const expiresAtMs = Math.max(record?.expiresAtMs ?? 0, updatedAtMs + UNFINISHED_MS);
      // Such an id has probably no message, so a publish may use it at once.
      const known = record ?? { attempt: 0, isDropped: true as const };
      return { record: { ...known, state: "cancelled", updatedAtMs, expiresAtMs } };
    },
    undefined,
    caller,
  );
  return { found, wasUnfinished: before !== undefined && !isFinal(before.state) };
}
