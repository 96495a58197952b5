/**
 * Follows the record of a job until it is final.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { firstOf } from "../../internal/util/time_outs.ts";
import { closedError } from "../../transports/kit/rules.ts";
import { isFinal, statusOf } from "./record.ts";
import type { Records } from "./records.ts";
import type { JobStatus } from "./types.ts";

/** A watcher reads at so many beats in a row, for a quick job, and from then on at every second one. */
const EAGER_BEATS = 8;

/** Yields each change of a job. It waits through an outage of the store, and ends when the signal aborts. */
export async function* changesOf(
  records: Records,
  id: string,
  signal: AbortSignal | undefined,
): AsyncGenerator<JobStatus, void> {
  let written = Promise.withResolvers<undefined>();
  const stopListening = records.listen(id, () => written.resolve(undefined));
  const aborted = (): undefined => undefined;
  let last: string | undefined;
  try {
    for (let reads = 1; !signal?.aborted; reads++) {
      if (records.link.host.closing.aborted) {
        throw closedError(`follow job '${id}'`, "the client is closed");
      }
      written = Promise.withResolvers();
      const found = await firstOf(records.read(id).catch(aborted), signal, aborted);
      if (found !== undefined) {
        if (found.record === undefined) throw unknownJob(id);
        const status = statusOf(id, found.record);
        const text = JSON.stringify({ ...status, updatedAtMs: 0 });
        if (text !== last) yield status;
        if (isFinal(status.state)) return;
        last = text;
      }
      const wait = (): Promise<number | undefined> =>
        firstOf(Promise.race([written.promise, records.nextBeat()]), signal, aborted);
      const beat = await wait();
      if (beat !== undefined && beat % 2 === 1 && reads > EAGER_BEATS) await wait();
    }
  } finally {
    stopListening();
  }
}

function unknownJob(id: string): BabelQueueError {
  return new BabelQueueError(
    "unknown_job",
    `Cannot follow job '${id}': it has no record; that has expired, or the message was not published as a job and has not run yet`,
  );
}
