/**
 * Cancels a job and its _parts_ (the jobs that it waits for), and decides when its id is reusable.
 *
 * 1. The job's stored _record_ becomes `cancelled`.
 * 2. Its message is _dropped_. A _timer_ (a delayed message, still in the store) is removed here.
 *    Any other message is acknowledged by the worker that receives it.
 * 3. The record gets `isDropped`, after which the id can be used for a new job.
 *
 * If the message is never dropped, the record expires after a week like any other, and its id is
 * free again. But it stays in the store for a year, to stop messages created before that expiry.
 *
 * Several messages can carry one id, for example if the outbox publishes a row twice. After a
 * cancel, a message's `created_at` shows whether it is a new job or a duplicate that must not run.
 *
 * An id can be cancelled without a message. If one is published later, it may be the message that
 * the cancel was meant for, or a new job. So it neither runs nor vanishes, but is dead-lettered.
 *
 * A cancel can be too late once the job has its slot. From another process, it can be too late up to
 * two round trips to the store and 10 ms earlier; see `start_reads.ts`. If the handler has already
 * returned, the record keeps its result, unless the cancel made `next()` throw in user middleware.
 *
 * A message from the outbox or another SDK does not change the record until it runs. If it reuses a
 * failed job's id, `result` and `cancel` can still find the failed job.
 *
 * @module
 */

import { NonRetriableError } from "../../core/errors.ts";
import { decodeTimer } from "../companion/timers/timer.ts";
import { lastCancelTime, readCreatedAt } from "./cancel_fields.ts";
import { type Groups, type Part, partIdsIn } from "./groups.ts";
import { isFinal, type JobRecord, UNFINISHED_RETENTION_MS, wasDropped } from "./record_format.ts";
import type { Records, VersionedRecord } from "./record_store.ts";
import { belongsToOtherStart, holdsId } from "./restart_fields.ts";

const MAX_CONCURRENT_DROPS = 10;

/**
 * Cancels a job and its parts, to any depth. Returns true if the job had a record and was
 * unfinished. If a call fails partway, calling again completes it.
 */
export async function cancelJob(records: Records, groups: Groups, id: string): Promise<boolean> {
  const { found: job, wasUnfinished } = await markCancelled(records, id);
  if (job.record!.state !== "cancelled") return false;
  await groups.recordPartChange(id, job.record!);
  await cancelParts(records, job.record!);
  await dropIfStillTimer(records, id, job);
  return wasUnfinished;
}

/**
 * Cancels a job's parts, one level at a time. It descends through finished parts too, because their
 * own parts may still wait. A part that splits meanwhile either is found with its parts, or finds
 * the cancel and stores none. Parts that an operator has dropped are cancelled too, so that an
 * import of their messages cannot run them.
 */
async function cancelParts(records: Records, parent: JobRecord): Promise<void> {
  // Writes that pass the same object as their `batchKey` may be batched into one call of the store.
  const options = { batchKey: {}, includesDropped: true };
  const cancelledParents: Part[] = [];
  for (let ids = partIdsIn(parent); ids.length > 0;) {
    const parts = await Promise.all(
      ids.map(async (id) => ({ id, ...(await markCancelled(records, id, options)).found })),
    );
    for (const part of parts) {
      const { group, state } = part.record!;
      if (group && state === "cancelled") cancelledParents.push(part);
    }
    ids = parts.flatMap(({ record }) => partIdsIn(record));
  }
  // Their timers would otherwise stay until their deadlines. Each takes a call of its own.
  while (cancelledParents.length > 0) {
    const batch = cancelledParents.splice(0, MAX_CONCURRENT_DROPS);
    await Promise.all(batch.map((part) => dropIfStillTimer(records, part.id, part)));
  }
}

/** Drops the message of a cancelled job, if that message is still a timer in the store. */
export async function dropIfStillTimer(
  records: Records,
  id: string,
  job: VersionedRecord,
): Promise<void> {
  const { timerId } = job.record!;
  const timer = timerId === undefined ? undefined : await records.readTimer(timerId);
  if (
    timer &&
    await records.call("cancel a timer", (store, signal) => store.cancel(timer.id, signal))
  ) {
    const body = decodeTimer(timer.data)?.message.body;
    await markDropped(records, id, job, { createdAtMs: body && readCreatedAt(body) });
  }
}

/** What is known about a dropped message: its `created_at`, and in `run`, its handler's outcome. */
export interface DroppedMessage {
  readonly createdAtMs?: number | null | undefined;
  readonly run?: Pick<JobRecord, "attempt" | "result" | "resultError"> | undefined;
}

/**
 * Records that a cancelled job's message is gone. The record stays unchanged if it is not
 * cancelled, or if the id has been published again with a message version other than `job`'s.
 */
export async function markDropped(
  records: Records,
  id: string,
  job: VersionedRecord,
  { createdAtMs, run }: DroppedMessage = {},
): Promise<void> {
  await records.change(id, (record) => {
    if (record?.state !== "cancelled" || belongsToOtherStart(record, job.record!)) {
      return undefined;
    }
    const isNewestDroppedMessage = typeof createdAtMs === "number" &&
      createdAtMs > (record.droppedCreatedAt ?? -Infinity);
    if (record.isDropped && !isNewestDroppedMessage && run === undefined) return undefined;
    return {
      record: {
        ...record,
        ...run,
        isDropped: true,
        ...(isNewestDroppedMessage && { droppedCreatedAt: createdAtMs }),
      },
    };
  }, job);
}

/**
 * Spends a cancel that has met no message yet on the message in `body`, and returns the error that
 * dead-letters it. The stored time is a millisecond before the message's, so that a redrive counts
 * as a new job.
 */
export async function spendIdleCancel(
  records: Records,
  id: string,
  job: VersionedRecord,
  body: Uint8Array,
): Promise<NonRetriableError> {
  await markDropped(records, id, job, { createdAtMs: readCreatedAt(body)! - 1 });
  return new NonRetriableError(
    `Cannot run job '${id}': its id was cancelled before this message was published. To run it, ` +
      "redrive it. To reuse a cancelled id, publish with jobs.publish()",
  );
}

/**
 * Sets an unfinished job to `cancelled`. An unknown id gets a cancelled record too, because another
 * SDK or the outbox may have published its message.
 */
async function markCancelled(
  records: Records,
  id: string,
  { batchKey, includesDropped }: { batchKey?: object; includesDropped?: boolean } = {},
): Promise<{ found: VersionedRecord; wasUnfinished: boolean }> {
  let original: JobRecord | undefined;
  const job = await records.change(
    id,
    (stored) => {
      const updatedAtMs = records.now();
      const record = holdsId(stored, updatedAtMs) ? stored : undefined;
      original = record;
      const expiresAtMs = Math.max(record?.expiresAtMs ?? 0, updatedAtMs + UNFINISHED_RETENTION_MS);
      // Another message may have been published since the last cancel, so advance the cancel's
      // time. A part has only one message, and does not need this.
      if (record?.state === "cancelled" && record.parentId === undefined) {
        if (updatedAtMs <= lastCancelTime(record)!) return undefined;
        return { record: { ...record, cancelledAtMs: updatedAtMs, expiresAtMs } };
      }
      if (includesDropped && wasDropped(record)) {
        const cancel = { state: "cancelled", isDropped: true, updatedAtMs, expiresAtMs } as const;
        return { record: { ...record!, ...cancel } };
      }
      if (isFinal(record?.state)) return undefined;
      // An unknown id probably has no message, so mark it as dropped to allow an immediate publish.
      const base = record ?? { attempt: 0, isDropped: true as const };
      return { record: { ...base, state: "cancelled", updatedAtMs, expiresAtMs } };
    },
    undefined,
    batchKey,
  );
  records.link.jobs.cancelCount++;
  return { found: job, wasUnfinished: original !== undefined && !isFinal(original.state) };
}
