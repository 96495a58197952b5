/**
 * Fails a job whose message this library has removed outside the job's handler, for example because
 * an operator dropped it or its URN is unknown. The job would otherwise look unfinished.
 *
 * The record is not updated if the message's id cannot be read. On Kafka and Pulsar, the job fails
 * as soon as any group dead-letters or drops the message, except for an unknown URN.
 *
 * @module
 */

import { markDropped } from "./cancelling.ts";
import type { Groups } from "./groups.ts";
import { isFinal, isUsableId, lifetimeOf, type Retention, toErrorFields } from "./record_format.ts";
import type { Records } from "./record_store.ts";
import { hasOtherUrn, isForeignTo } from "./split_messages.ts";

/** A message that will not be delivered again unless someone resends it. */
export interface EndedMessage {
  readonly id: string;
  readonly queue: string;
  readonly urn?: string | undefined;
  /** The message's `meta.bq_version`, or `""` if it has none. See `starts.ts`. */
  readonly messageVersion: string;
  /** The message's `meta.bq_parts`, if it has one. See `split_messages.ts`. */
  readonly seed?: string | undefined;
  readonly error: unknown;
}

/**
 * Sets the message's job to `failed`, and tells the parent job that waits for it, if any. A redrive
 * or an import can revive the job. If a call fails partway, calling again completes it.
 *
 * @param batchKey Any object. Calls that pass the same object may share a store call.
 * @returns True if this call failed a job.
 */
export async function failJobOfMessage(
  records: Records,
  groups: Groups,
  { id, queue, urn, messageVersion, seed, error }: EndedMessage,
  retention?: Retention,
  batchKey?: object,
): Promise<boolean> {
  if (!isUsableId(id)) return false;
  let [isSameJob, wasUnfinished] = [false, false];
  const job = await records.change(
    id,
    (record) => {
      // The same id can be on two queues, or be reused. So the record must match the message's
      // queue, its URN if both are known, and its version if the record has one.
      isSameJob = record?.queue === queue && !hasOtherUrn(record, { urn }) &&
        !isForeignTo(record, { messageVersion, seed });
      wasUnfinished = isSameJob && !isFinal(record!.state);
      if (!wasUnfinished) return undefined;
      const failedRecord = { ...record!, state: "failed", updatedAtMs: records.now() } as const;
      return {
        record: {
          ...failedRecord,
          ...toErrorFields(error, failedRecord.updatedAtMs, records.link.host),
          ...lifetimeOf(failedRecord, retention),
        },
      };
    },
    undefined,
    batchKey,
  );
  if (!isSameJob) return false;
  await groups.recordPartChange(id, job.record!);
  // If the job was cancelled, its message is now gone, which frees the id. Otherwise a no-op.
  await markDropped(records, id, job);
  return wasUnfinished;
}
