/**
 * Cancels a job and its _parts_ (the jobs that it waits for), and decides when its id is reusable.
 *
 * 1. The job's stored _record_ becomes `cancelled`.
 * 2. Its message is _dropped_. A _timer_ (a delayed message, still in the store) is removed here.
 *    Any other message is acknowledged by the worker that receives it.
 * 3. The record gets `isDropped`, after which the id can be used for a new job.
 *
 * Several messages can carry one id, for example if the outbox publishes a row twice. After a
 * cancel, a message's `created_at` shows whether it is a new job or a duplicate that must not run.
 *
 * @module
 */

import { projectionOf } from "../../core/projection.ts";
import { decodeTimer } from "../companion/timers/timer.ts";
import { type Groups, partIdsOf } from "./groups.ts";
import { isFinal, type JobRecord, UNFINISHED_MS } from "./record.ts";
import type { Found, Records } from "./records.ts";
import { belongsToOtherStart } from "./starts.ts";

/**
 * Cancels a job and its parts. Returns true if the job had a record and was unfinished. If a call
 * fails partway, calling again completes it.
 */
export async function cancelJob(records: Records, groups: Groups, id: string): Promise<boolean> {
  const { found, wasUnfinished } = await markCancelled(records, id);
  const { state, group } = found.record!;
  if (state !== "cancelled") return false;
  await groups.partChanged(id, found.record!);
  const batchKey = {};
  await Promise.all(
    (group ? partIdsOf(group) : []).map((partId) => markCancelled(records, partId, batchKey)),
  );
  await dropIfStillTimer(records, id, found);
  return wasUnfinished;
}

/** Drops the message of a cancelled job, if that message is still a timer in the store. */
export async function dropIfStillTimer(records: Records, id: string, found: Found): Promise<void> {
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

/** What is known about a dropped message: its `created_at`, and how far its handler got. */
export interface Dropped {
  readonly createdAtMs?: number | null | undefined;
  readonly run?: Pick<JobRecord, "attempt" | "result"> | undefined;
}

/** Records that a cancelled job's message is gone. It leaves a job in any other state unchanged. */
export async function markDropped(
  records: Records,
  id: string,
  cached: Found,
  { createdAtMs, run }: Dropped = {},
): Promise<void> {
  await records.change(id, (record) => {
    if (record?.state !== "cancelled" || belongsToOtherStart(record, cached.record!)) {
      return undefined;
    }
    const isNewestDropped = typeof createdAtMs === "number" &&
      createdAtMs > (record.droppedCreatedAt ?? -Infinity);
    if (record.isDropped && !isNewestDropped && run === undefined) return undefined;
    return {
      record: {
        ...record,
        ...run,
        isDropped: true,
        ...(isNewestDropped && { droppedCreatedAt: createdAtMs }),
      },
    };
  }, cached);
}

/**
 * Returns true if a message with a cancelled id is a new job: it was created after the dropped
 * message, and not before the last cancel.
 */
export function isNewJobAfterCancel(record: JobRecord | undefined, body: Uint8Array): boolean {
  return record?.state === "cancelled" && !precedesCancel(record, body) &&
    (createdAtOf(body) ?? 0) > (record.droppedCreatedAt ?? Infinity);
}

/**
 * Returns true if the message was created before the last cancel of its id. This compares the
 * publisher's clock with the canceller's. A corrected job is often published within a millisecond
 * of the cancel, so equal times do not count as before.
 */
export function precedesCancel(record: JobRecord | undefined, body: Uint8Array): boolean {
  const cancelledAtMs = lastCancelTimeOf(record);
  return cancelledAtMs !== undefined && (createdAtOf(body) ?? Infinity) < cancelledAtMs;
}

/**
 * Returns `cancelledAtMs` for a job that this message restarts. It is capped at the message's
 * `created_at`, so that the message runs even if its publisher's clock is behind.
 */
export function inheritedCancelTime(
  earlier: JobRecord | undefined,
  body: Uint8Array,
): number | undefined {
  const cancelledAtMs = lastCancelTimeOf(earlier);
  if (cancelledAtMs === undefined) return undefined;
  return Math.min(cancelledAtMs, createdAtOf(body) ?? Infinity);
}

function lastCancelTimeOf(record: JobRecord | undefined): number | undefined {
  if (record?.state !== "cancelled") return record?.cancelledAtMs;
  return Math.max(record.updatedAtMs, record.cancelledAtMs ?? 0);
}

function createdAtOf(body: Uint8Array): number | null | undefined {
  return projectionOf(body)?.createdAtMs;
}

/**
 * Sets an unfinished job to `cancelled`. An unknown id gets a cancelled record too, because another
 * SDK or the outbox may have published its message.
 */
async function markCancelled(
  records: Records,
  id: string,
  batchKey?: object,
): Promise<{ found: Found; wasUnfinished: boolean }> {
  let before: JobRecord | undefined;
  const found = await records.change(
    id,
    (record) => {
      before = record;
      const updatedAtMs = records.now();
      const expiresAtMs = Math.max(record?.expiresAtMs ?? 0, updatedAtMs + UNFINISHED_MS);
      // Another message may have been published since the last cancel, so advance the cancel's
      // time. A part has only one message, and does not need this.
      if (record?.state === "cancelled" && record.parentId === undefined) {
        if (updatedAtMs <= lastCancelTimeOf(record)!) return undefined;
        return { record: { ...record, cancelledAtMs: updatedAtMs, expiresAtMs } };
      }
      if (isFinal(record?.state)) return undefined;
      // An unknown id probably has no message, so mark it as dropped to allow an immediate publish.
      const base = record ?? { attempt: 0, isDropped: true as const };
      return { record: { ...base, state: "cancelled", updatedAtMs, expiresAtMs } };
    },
    undefined,
    batchKey,
  );
  return { found, wasUnfinished: before !== undefined && !isFinal(before.state) };
}
