/**
 * Fails a job whose message this library has removed outside the job's handler, for example because
 * an operator dropped it or its URN is unknown. The job would otherwise look unfinished.
 *
 * @module
 */

import { markDropped } from "./cancelling.ts";
import type { Groups } from "./groups.ts";
import { expiryOf, failureOf, isFinal, MAX_ID_LENGTH, type Retention } from "./record.ts";
import type { Records } from "./records.ts";
import { belongsToOtherStart } from "./starts.ts";

/** A message that will not be delivered again unless someone resends it. */
export interface EndedMessage {
  readonly id: string;
  readonly queue: string;
  readonly urn?: string | undefined;
  readonly messageVersion: string;
  readonly error: unknown;
}

/**
 * Sets the message's job to `failed`, from which a redrive or an import can revive it, and updates
 * the job's parent. The same id can be on two queues, so the record must name the message's queue.
 * If a call fails partway, calling again completes it.
 *
 * @param batchKey Any object. Calls that pass the same object may share a store call.
 * @returns True if this call failed a job.
 */
export async function endJobOf(
  records: Records,
  groups: Groups,
  { id, queue, urn, messageVersion, error }: EndedMessage,
  retention?: Retention,
  batchKey?: object,
): Promise<boolean> {
  if (id === "" || id.length > MAX_ID_LENGTH) return false;
  let [isSameJob, wasUnfinished] = [false, false];
  const found = await records.change(
    id,
    (record) => {
      isSameJob = record?.queue === queue && (!urn || !record.urn || record.urn === urn) &&
        !belongsToOtherStart(record, { messageVersion });
      wasUnfinished = isSameJob && !isFinal(record!.state);
      if (!wasUnfinished) return undefined;
      const failed = { ...record!, state: "failed", updatedAtMs: records.now() } as const;
      return {
        record: {
          ...failed,
          ...failureOf(error, failed.updatedAtMs, records.link.host),
          expiresAtMs: expiryOf(failed, retention),
        },
      };
    },
    undefined,
    batchKey,
  );
  if (!isSameJob) return false;
  await groups.partChanged(id, found.record!);
  // This has an effect only if the job was cancelled.
  await markDropped(records, id, found);
  return wasUnfinished;
}
