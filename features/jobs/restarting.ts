/**
 * Gives the id of a job that has ended to a message that a worker has received. Such a message comes
 * from the outbox, `bq.publish` or another SDK, so no publisher has replaced the old record.
 *
 * @module
 */

import type { MessageContext } from "../../runtime/api/context.ts";
import { versionOf } from "../companion/timers/versions.ts";
import { inheritedCancelTime } from "./cancel_fields.ts";
import { eraseReplacedParts } from "./erasing.ts";
import { lostMessageFlag } from "./lost_messages.ts";
import { expiryOf, type JobRecord } from "./record_format.ts";
import type { Records, VersionedRecord } from "./record_store.ts";
import { belongsToOtherStart, holdsId } from "./restart_fields.ts";
import { seedIn } from "./split_messages.ts";

/**
 * Returns true if a failure no longer holds its id, but its version would still keep this message
 * from changing the record. Any other message revives a failed record.
 */
export function isNewJobAfterOldFailure(
  record: JobRecord | undefined,
  ctx: MessageContext,
  nowMs: number,
): boolean {
  if (record?.messageVersion === undefined || holdsId(record, nowMs)) return false;
  const messageVersion = versionOf(ctx.delivery.body);
  return seedIn(ctx["~extendedMeta"]) === undefined &&
    belongsToOtherStart(record, { messageVersion });
}

/** Replaces the job's record with a `waiting` one if `mayReplace` allows. Returns the record. */
export async function restartIf(
  records: Records,
  ctx: MessageContext,
  job: VersionedRecord,
  mayReplace: (record: JobRecord | undefined) => boolean,
): Promise<VersionedRecord> {
  let replaced: JobRecord | undefined;
  const restarted = await records.change(ctx.messageId, (record) => {
    replaced = mayReplace(record) ? record : undefined;
    return replaced && { record: restartedRecord(records, ctx, replaced) };
  }, job);
  await eraseReplacedParts(records, replaced);
  return restarted;
}

export function restartedRecord(
  records: Records,
  ctx: MessageContext,
  replaced: JobRecord,
): JobRecord {
  const { queue, urn, delivery } = ctx;
  const updatedAtMs = records.now();
  const mayLackMessage = lostMessageFlag(records.link, ctx);
  const cancelledAtMs = inheritedCancelTime(replaced, delivery.body);
  const record = { state: "waiting", attempt: 0, queue, urn, cancelledAtMs, updatedAtMs } as const;
  return {
    ...record,
    mayLackMessage,
    spentRows: replaced.spentRows,
    expiresAtMs: expiryOf(record),
  };
}
