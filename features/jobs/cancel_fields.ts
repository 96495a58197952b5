/**
 * Defines what a cancel leaves in a job's stored _record_, and which messages that stops.
 *
 * Several messages can carry one id, so the rules compare a message's `created_at` with the time of
 * the cancel, and with that of the message which the cancel has _dropped_ (removed or
 * acknowledged). `cancelling.ts` writes these fields, and explains the steps of a cancel.
 *
 * @module
 */

import { projectionOf } from "../../core/projection.ts";
import type { PartFields } from "./part_fields.ts";
import type { JobStatus } from "./types.ts";

/** How long after its expiry a cancelled record still stops a message that was never dropped. */
const EXPIRED_CANCEL_RETENTION_MS = 365 * 86_400_000;

export interface CancelFields {
  /** For a cancelled job: true once its message is gone, so that the id may be used again. */
  readonly isDropped?: true;
  /** `created_at` of the dropped message. Only a later message with this id can be a new job. */
  readonly droppedCreatedAt?: number;
  /** The time of a repeated cancel, or of a cancel before a restart. Older messages do not run. */
  readonly cancelledAtMs?: number | undefined;
}

/** The members of a record that the rules of a cancel read. */
interface CancelView
  extends CancelFields, Pick<JobStatus, "state" | "updatedAtMs">, Pick<PartFields, "group"> {
  readonly expiresAtMs: number;
}

/**
 * Returns true if a message with a cancelled id is a new job: it was created after the dropped
 * message, and not before the last cancel. If either creation time is unknown, it returns false.
 * A split job knows the creation time of its message even before that is dropped.
 */
export function isNewJobAfterCancel(record: CancelView | undefined, body: Uint8Array): boolean {
  return record?.state === "cancelled" && !precedesCancel(record, body) &&
    (readCreatedAt(body) ?? 0) >
      (record.droppedCreatedAt ?? record.group?.splitFrom?.createdAtMs ?? Infinity);
}

/** Returns true for a message that was created after a cancel which has met no message yet. */
export function followsIdleCancel(record: CancelView | undefined, body: Uint8Array): boolean {
  return record?.state === "cancelled" && record.isDropped === true &&
    record.droppedCreatedAt === undefined && (readCreatedAt(body) ?? 0) > lastCancelTime(record)!;
}

/** Returns true if a message was created while a cancelled record, now expired, held its id. */
export function precedesExpiry({ expiresAtMs }: CancelView, body: Uint8Array): boolean {
  return (readCreatedAt(body) ?? Infinity) < expiresAtMs;
}

/**
 * Returns true if the message was created before the last cancel of its id. This compares the
 * publisher's clock with the canceller's. A corrected job is often published within a millisecond
 * of the cancel, so equal times do not count as before.
 */
export function precedesCancel(record: CancelView | undefined, body: Uint8Array): boolean {
  const cancelledAtMs = lastCancelTime(record);
  return cancelledAtMs !== undefined && (readCreatedAt(body) ?? Infinity) < cancelledAtMs;
}

/**
 * Returns `cancelledAtMs` for a job that the message in `body` restarts. The time is capped at the
 * message's `created_at`, so that the message runs even if its publisher's clock is behind.
 */
export function inheritedCancelTime(
  replacedRecord: CancelView | undefined,
  body: Uint8Array,
): number | undefined {
  const cancelledAtMs = lastCancelTime(replacedRecord);
  if (cancelledAtMs === undefined) return undefined;
  return Math.min(cancelledAtMs, readCreatedAt(body) ?? Infinity);
}

/** A first cancel sets only `updatedAtMs`. A repeated cancel or a restart sets `cancelledAtMs`. */
export function lastCancelTime(record: CancelView | undefined): number | undefined {
  if (record?.state !== "cancelled") return record?.cancelledAtMs;
  return Math.max(record.updatedAtMs, record.cancelledAtMs ?? 0);
}

export function readCreatedAt(body: Uint8Array): number | null | undefined {
  return projectionOf(body)?.createdAtMs;
}

/**
 * Returns the time until which an expired record must stay in the store. Only a cancelled job whose
 * message may still be waiting outlasts its expiry.
 */
export function keptUntilMs({ state, isDropped, expiresAtMs }: CancelView): number {
  return expiresAtMs + (state === "cancelled" && !isDropped ? EXPIRED_CANCEL_RETENTION_MS : 0);
}
