/**
 * Decides whether a publish starts a new job, and builds what the job stores: its _record_, which
 * holds its state, and its _timer_, a stored message that workers send to the broker when due.
 *
 * @module
 */

import { BabelQueueError, PublishUncertainError } from "../../core/errors.ts";
import type { NewMessage } from "../../runtime/api/internals.ts";
import type { MessageDefinition } from "../../runtime/api/message.ts";
import type { StoredTimer } from "../companion/store/store.ts";
import { isUncertain } from "../companion/store/store_calls.ts";
import { inheritedCancelTime } from "./cancel_fields.ts";
import { mayLackMessage } from "./lost_messages.ts";
import { isFinal, type JobRecord, statusOf, UNFINISHED_RETENTION_MS } from "./record_format.ts";
import type { Records, VersionedRecord } from "./record_store.ts";
import { holdsId } from "./restart_fields.ts";
import { addMessageVersion } from "./starts.ts";
import type { JobPublishOptions } from "./types.ts";

export type Message = string | MessageDefinition<unknown, unknown>;
/** A message that has passed its schema and the plugins, and is encoded. */
export type PreparedMessage = NewMessage & {
  /** The option `at`, in Unix milliseconds. */
  readonly dueAtMs?: number;
  /** Set by `withMessageVersion`. It is unrelated to the version of a record in the store. */
  readonly messageVersion?: string;
};
export type Restart = JobPublishOptions["restart"];

/**
 * With `restart: "finished"`, an id runs again after it has succeeded. Each such message gets a
 * unique version in its `meta`, so that workers can tell it from a duplicate of an earlier one.
 */
export function withMessageVersion(
  records: Records,
  prepared: PreparedMessage,
  restart: Restart,
): PreparedMessage {
  if (restart !== "finished") return prepared;
  return { ...prepared, ...addMessageVersion(prepared.body, records.link) };
}

export function computeDueTime(
  records: Records,
  { dueAtMs, delayMs = 0 }: PreparedMessage,
): number {
  const nowMs = records.now();
  return Math.ceil(Math.max(nowMs, dueAtMs ?? nowMs + delayMs));
}

export function buildTimer(
  records: Records,
  { queue, body, headers, key }: PreparedMessage,
  dueAtMs: number,
  existingJob?: VersionedRecord,
): StoredTimer {
  const { writer } = records.link;
  const message = {
    body,
    ...(headers && { headers }),
    ...(key !== undefined && { key }),
    // A broker that detects duplicates may remember the id from the earlier job, and would drop
    // the message. `writeId` gives it a new id to compare.
    ...(existingJob?.version !== undefined && { timer: { writeId: writer.nextId() } }),
  };
  return writer.timerOf(queue, message, dueAtMs, { isNew: true });
}

export function buildWaitingRecord(
  records: Records,
  prepared: PreparedMessage,
  dueAtMs: number,
  extraFields: Partial<JobRecord>,
): JobRecord {
  const updatedAtMs = records.now();
  const expiresAtMs = dueAtMs + UNFINISHED_RETENTION_MS;
  return {
    state: "waiting",
    attempt: 0,
    queue: prepared.queue,
    urn: prepared.urn,
    messageVersion: prepared.messageVersion,
    updatedAtMs,
    expiresAtMs,
    ...extraFields,
  };
}

export function inheritedFields(
  { record: oldRecord, expiredCancel }: VersionedRecord,
  prepared: PreparedMessage,
): Partial<JobRecord> {
  return {
    cancelledAtMs: inheritedCancelTime(oldRecord ?? expiredCancel, prepared.body),
    spentRows: (oldRecord ?? expiredCancel)?.spentRows,
    previous: oldRecord && isFinal(oldRecord.state) && prepared.messageVersion
      ? statusOf(prepared.id, oldRecord)
      : undefined,
  };
}

/**
 * Returns true if the id is unused, if its job has ended in a state that `restart` may replace, or
 * if a failover may have lost its message. Otherwise the publish is a duplicate.
 *
 * @throws {BabelQueueError} `invalid_option` if a job with another URN has the id; `job_cancelled`
 *   while the message of a cancelled job may still arrive, and would run too.
 */
export function shouldStart(
  prepared: Pick<PreparedMessage, "id" | "urn">,
  record: JobRecord | undefined,
  nowMs: number,
  restart: Restart = true,
): boolean {
  if (!holdsId(record, nowMs)) return true;
  const { state, isDropped, urn } = record;
  if (restart && (state === "failed" || (state === "cancelled" && isDropped))) return true;
  if (restart && state === "cancelled") {
    throw new BabelQueueError(
      "job_cancelled",
      `Cannot publish job '${prepared.id}' again yet: the job was cancelled, and its id stays in ` +
        "use until a worker discards the job's message. To publish now, use another id",
    );
  }
  if (urn === undefined || urn === prepared.urn) {
    return mayLackMessage(record) || (restart === "finished" && state === "done");
  }
  throw takenIdError(prepared, urn);
}

export function takenIdError(job: Pick<PreparedMessage, "id" | "urn">, ownerUrn: string): Error {
  return new BabelQueueError(
    "invalid_option",
    `Cannot publish job '${job.id}' as '${job.urn}': a '${ownerUrn}' job already ` +
      "has that id, and job ids are shared by all queues; include the job's type in the id",
  );
}

/**
 * Chooses the error for a failed write of a timer. If only the answer was lost, the job may still
 * run. The HTTP store of edge functions reports that as `publish_uncertain`. Other stores keep the
 * code `connection`, on which a caller repeats its publish.
 */
export function toPublishError(error: Error, { link }: Records): Error {
  return link.isAtEdge && isUncertain(error)
    ? new PublishUncertainError(error.message, { cause: error })
    : error;
}
