/**
 * Cancels a job, and its parts.
 *
 * @module
 */

import { projectionOf } from "../../core/projection.ts";
import { decodeTimer } from "../companion/timers/timer.ts";
import { type Groups, partIdsOf } from "./groups.ts";
import { isFinal, type JobRecord, UNFINISHED_MS } from "./record.ts";
import type { Found, Records } from "./records.ts";
import { isOfOtherStart } from "./starts.ts";

/** Returns true if the job was known and had not ended. A repeat completes a cancel that failed on the way. */
export async function cancelJob(records: Records, groups: Groups, id: string): Promise<boolean> {
  const { found, wasUnfinished } = await markCancelled(records, id);
  const { state, group } = found.record!;
  if (state !== "cancelled") return false;
  await groups.partChanged(id, found.record!);
  const caller = {};
  await Promise.all(
    (group ? partIdsOf(group) : []).map((one) => markCancelled(records, one, caller)),
  );
  await dropTimer(records, id, found);
  return wasUnfinished;
}

/** Drops the message of a cancelled job if it is still a timer. Any other is dropped by the worker that receives it. */
export async function dropTimer(records: Records, id: string, found: Found): Promise<void> {
  const { timerId } = found.record!;
  const stored = timerId === undefined ? undefined : await records.readTimer(timerId);
  if (
    stored &&
    await records.call("cancel a timer", (store, signal) => store.cancel(stored.id, signal))
  ) {
    const body = decodeTimer(stored.data)?.message.body;
    await markDropped(records, id, found, { createdAtMs: body && createdAtOf(body) });
  }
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
    if (record?.state !== "cancelled" || isOfOtherStart(record, known.record!)) return undefined;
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

/** Returns true for a message that was made after the one which a cancel has dropped, and not before the last cancel. */
export function followsDropped(record: JobRecord | undefined, body: Uint8Array): boolean {
  return record?.state === "cancelled" && !precedesCancel(record, body) &&
    (createdAtOf(body) ?? 0) > (record.droppedCreatedAt ?? Infinity);
}

/**
 * Returns true for a message that was made before the last cancel of its id, which compares two clocks.
 * A correction often follows its cancel within a millisecond, so the same time is not before.
 */
export function precedesCancel(record: JobRecord | undefined, body: Uint8Array): boolean {
  const cancelledAtMs = lastCancelOf(record);
  return cancelledAtMs !== undefined && (createdAtOf(body) ?? Infinity) < cancelledAtMs;
}

/** Returns `cancelledAtMs` for a job that starts anew with this message, which must run even if its clock is behind. */
export function inheritedCancel(
  earlier: JobRecord | undefined,
  body: Uint8Array,
): number | undefined {
  const cancelledAtMs = lastCancelOf(earlier);
  if (cancelledAtMs === undefined) return undefined;
  return Math.min(cancelledAtMs, createdAtOf(body) ?? Infinity);
}

function lastCancelOf(record: JobRecord | undefined): number | undefined {
  if (record?.state !== "cancelled") return record?.cancelledAtMs;
  return Math.max(record.updatedAtMs, record.cancelledAtMs ?? 0);
}

function createdAtOf(body: Uint8Array): number | null | undefined {
  return projectionOf(body)?.createdAtMs;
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
      const updatedAtMs = records.now();
      const expiresAtMs = Math.max(record?.expiresAtMs ?? 0, updatedAtMs + UNFINISHED_MS);
      // Another message may have been published since the last cancel. A part has only one.
      if (record?.state === "cancelled" && record.parentId === undefined) {
        if (updatedAtMs <= lastCancelOf(record)!) return undefined;
        return { record: { ...record, cancelledAtMs: updatedAtMs, expiresAtMs } };
      }
      if (isFinal(record?.state)) return undefined;
      // Such an id has probably no message, so a publish may use it at once.
      const known = record ?? { attempt: 0, isDropped: true as const };
      return { record: { ...known, state: "cancelled", updatedAtMs, expiresAtMs } };
    },
    undefined,
    caller,
  );
  return { found, wasUnfinished: before !== undefined && !isFinal(before.state) };
}
