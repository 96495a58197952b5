/**
 * Cancels a job, and its parts.
 *
 * @module
 */

import { projectionOf } from "../../core/projection.ts";
import { decodeTimer } from "../companion/timer.ts";
import { type Groups, partIdsOf } from "./groups.ts";
import { isFinal, type JobRecord, UNFINISHED_MS } from "./record.ts";
import type { Found, Records } from "./records.ts";

/** Returns true if the job was known and had not ended. A repeat completes a cancel that failed on the way. */
export async function cancelJob(records: Records, groups: Groups, id: string): Promise<boolean> {
  const { found, wasUnfinished } = await markCancelled(records, id);
  const { state, group, timerId } = found.record!;
  if (state !== "cancelled") return false;
  await groups.partChanged(id, found.record!);
  const caller = {};
  await Promise.all(
    (group ? partIdsOf(group) : []).map((one) => markCancelled(records, one, caller)),
  );
  // Any other message is dropped by the worker that receives it.
  const stored = timerId === undefined ? undefined : await records.readTimer(timerId);
  if (
    stored &&
    await records.call("cancel a timer", (store, signal) => store.cancel(stored.id, signal))
  ) {
    const body = decodeTimer(stored.data)?.message.body;
    await markDropped(records, id, found, { createdAtMs: body && projectionOf(body)?.createdAtMs });
  }
  return wasUnfinished;
}

/** What is known of the message of a cancelled job: its `created_at`, and how far it has run. */
export interface Dropped {
  readonly createdAtMs?: number | null | undefined;
  readonly run?: Pick<JobRecord, "attempt" | "result"> | undefined;
}

/** Notes that the message of a cancelled job is gone. */
export async function markDropped(
  records: Records,
  id: string,
  known: Found,
  { createdAtMs, run }: Dropped = {},
): Promise<void> {
  await records.change(id, (record) => {
    if (record?.state !== "cancelled") return undefined;
    const isLater = typeof createdAtMs === "number" &&
      createdAtMs > (record.droppedCreatedAt ?? -Infinity);
    if (record.isDropped && !isLater && run === undefined) return undefined;
    return {
      record: {
        ...record,
        ...run,
        isDropped: true,
        ...(isLater && { droppedCreatedAt: createdAtMs }),
      },
    };
  }, known);
}

/** Returns true for a message that was made after the one which a cancel has dropped. It compares no two clocks. */
export function followsDropped(
  record: JobRecord | undefined,
  createdAtMs: () => number | null | undefined,
): boolean {
  return record?.state === "cancelled" &&
    (createdAtMs() ?? 0) > (record.droppedCreatedAt ?? Infinity);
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
