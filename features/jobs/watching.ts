/**
 * Follows the record of a job until it is final.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { firstOf } from "../../internal/util/time_outs.ts";
import { closedError } from "../../transports/kit/rules.ts";
import { isFinal, type JobRecord, statusOf } from "./record.ts";
import type { Records } from "./records.ts";
import { isOfOtherStart } from "./starts.ts";
import type { JobStatus, JobWatchOptions } from "./types.ts";

/** A watcher reads at so many polls in a row, for a quick job, and from then on at every second one. */
const EAGER_POLLS = 8;

/** The bounds of the interval in which a young job is read, in milliseconds. It is about a quarter of that job's age. */
const MIN_EARLY_MS = 4;
const MAX_EARLY_MS = 128;

/** Yields each change of a job. It waits through an outage of the store, and ends when the signal aborts. */
export async function* changesOf(
  records: Records,
  id: string,
  { signal, ifUnknown }: JobWatchOptions,
): AsyncGenerator<JobStatus, void> {
  let written = Promise.withResolvers<undefined>();
  const stopListening = records.listen(id, () => written.resolve(undefined));
  const aborted = (): undefined => undefined;
  let last: string | undefined;
  let lastRecord: JobRecord | undefined;
  const sinceMs = records.clock.elapsed();
  try {
    for (let polls = 0; !signal?.aborted;) {
      if (records.link.host.closing.aborted) {
        throw closedError(`follow job '${id}'`, "the client is closed");
      }
      written = Promise.withResolvers();
      const found = await firstOf(records.read(id).catch(aborted), signal, aborted);
      const record = found?.record;
      if (found && !record && (ifUnknown !== "wait" || last !== undefined)) throw unknownJob(id);
      if (record !== undefined) {
        // A busy id can end and restart between two reads.
        const hasRestarted = lastRecord !== undefined && isOfOtherStart(record, lastRecord);
        const status = hasRestarted && record.previous ? record.previous : statusOf(id, record);
        const text = JSON.stringify({ ...status, updatedAtMs: 0 });
        if (text !== last) yield status;
        if (isFinal(status.state)) return;
        last = text;
        lastRecord = record;
      }
      const earlyMs = found &&
        earlyIntervalOf(record, records.clock.elapsed() - sinceMs, records.now());
      if (earlyMs !== undefined) {
        const early = records.sleepUntilAligned(earlyMs);
        await firstOf(Promise.race([written.promise, early]), signal, aborted);
        continue;
      }
      const wait = (): Promise<number | undefined> =>
        firstOf(Promise.race([written.promise, records.nextPoll()]), signal, aborted);
      const poll = await wait();
      polls++;
      if (poll !== undefined && poll % 2 === 1 && polls >= EAGER_POLLS) await wait();
    }
  } finally {
    stopListening();
  }
}

/** Returns the interval of the next read, while a job may be a quick one that ends before the next poll. */
function earlyIntervalOf(
  record: JobRecord | undefined,
  watchedMs: number,
  nowMs: number,
): number | undefined {
  if (record !== undefined && (record.state !== "waiting" || record.group)) return undefined;
  const ageMs = Math.max(watchedMs, nowMs - (record?.updatedAtMs ?? nowMs));
  const intervalMs = Math.max(MIN_EARLY_MS, 2 ** Math.floor(Math.log2(ageMs / 4)));
  return intervalMs <= MAX_EARLY_MS ? intervalMs : undefined;
}

export function unknownJob(id: string): BabelQueueError {
  return new BabelQueueError(
    "unknown_job",
    `Cannot follow job '${id}': it has no record; that has expired, or the message was not published as a job and has not run yet; ifUnknown: "wait" waits for it`,
  );
}
