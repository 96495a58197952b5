/**
 * Ends a job whose message this library has ended without its handler, as by a drop or for an unknown URN.
 *
 * @module
 */

import { markDropped } from "./cancelling.ts";
import type { Groups } from "./groups.ts";
import { expiryOf, failureOf, isFinal, MAX_ID_LENGTH, type Retention } from "./record.ts";
import type { Records } from "./records.ts";
import { isOfOtherStart } from "./starts.ts";

/** A message that will not come again by itself. */
export interface EndedMessage {
  readonly id: string;
  readonly queue: string;
  readonly urn?: string | undefined;
  readonly messageVersion: string;
  readonly error: unknown;
}

/**
 * Makes the job of a message `failed`, so that a redrive or an import revives it, and tells its parent. One id can be on
 * two queues, so only a record that names this queue counts. A repeat completes a call that failed on the way.
 *
 * @param caller The same object for the messages of one call, which may then share their reads.
 * @returns True if this call has ended a job.
 */
export async function endJobOf(
  records: Records,
  groups: Groups,
  { id, queue, urn, messageVersion, error }: EndedMessage,
  retention?: Retention,
  caller?: object,
): Promise<boolean> {
  if (id === "" || id.length > MAX_ID_LENGTH) return false;
  let [isOurs, hasEnded] = [false, false];
  const found = await records.change(
    id,
    (record) => {
      isOurs = record?.queue === queue && (!urn || !record.urn || record.urn === urn) &&
        !isOfOtherStart(record, { messageVersion });
      hasEnded = isOurs && !isFinal(record!.state);
      if (!hasEnded) return undefined;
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
    caller,
  );
  if (!isOurs) return false;
  await groups.partChanged(id, found.record!);
  await markDropped(records, id, found);
  return hasEnded;
}
