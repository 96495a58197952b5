/**
 * Implements `Jobs.watch` by polling a job's stored _record_ until its state is final.
 *
 * The younger a job is, the sooner it is likely to end, so the interval between reads grows with its
 * age (`chooseInterval`). Watchers with the same interval wake together, and share one call of the
 * store. A write by this process through the same companion wakes the watcher immediately.
 *
 * Polling can miss a change, and notices the end of a long job about 260 ms late on average.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { raceAbort } from "../../internal/util/timeouts.ts";
import { closedError } from "../../transports/kit/rules.ts";
import type { CommittedJobs, JobView } from "./committed_jobs.ts";
import { isFinal, type JobRecord, statusOf } from "./record_format.ts";
import { stringifyStored } from "./record_json.ts";
import type { Records } from "./record_store.ts";
import { belongsToOtherStart, holdsId } from "./restart_fields.ts";
import type { JobStatus, JobWatchOptions } from "./types.ts";

const MIN_INTERVAL_MS = 4;
const MAX_INTERVAL_MS = 512;

/** The shortest interval during an outage, and for a sparing watcher of a job that is under way. */
const SPARING_INTERVAL_MS = 256;

/**
 * Yields each change of a job. It keeps polling during an outage, and returns on an abort.
 *
 * @param open Decrypts a status. It rejects while the key service is down.
 */
export async function* watchJob(
  records: Records,
  id: string,
  { signal, ifUnknown }: JobWatchOptions,
  committedJobs: CommittedJobs | undefined,
  open: (status: JobStatus) => Promise<JobStatus>,
): AsyncGenerator<JobStatus, void> {
  let nextLocalWrite = Promise.withResolvers<undefined>();
  const stopListening = records.listen(id, () => nextLocalWrite.resolve(undefined));
  const toUndefined = (): undefined => undefined;
  const read: () => Promise<JobView | undefined> = committedJobs?.follow(id) ??
    (() => records.read(id).catch(toUndefined));
  let lastStatusJson: string | undefined;
  let lastRecord: JobRecord | undefined;
  const startedAtMs = records.clock.elapsed();
  // An edge platform limits the requests of an invocation, and some stores cannot share calls.
  let isSparing = records.link.isAtEdge || records.link.calls.place === undefined;
  let isFirstRead = true;
  try {
    while (!signal?.aborted) {
      if (records.link.host.closing.aborted) {
        throw closedError(`follow job '${id}'`, "the client is closed");
      }
      nextLocalWrite = Promise.withResolvers();
      // `readResult` is undefined if the read failed or the signal aborted.
      const readResult = await raceAbort(read(), signal, toUndefined);
      // An old failure is not the outcome of the job that this watcher is waiting for.
      const isAwaitingRecord = ifUnknown === "wait" && lastStatusJson === undefined;
      const isIdStillUnused = isAwaitingRecord && !holdsId(readResult?.record, records.now());
      const record = isIdStillUnused ? undefined : readResult?.record;
      const status = record ? watchedStatusOf(id, record, lastRecord) : readResult?.committed;
      // `ifUnknown: "wait"` waits for a record to appear, but not for one that has disappeared.
      if (readResult && !status && !isAwaitingRecord) throw unknownJobError(id);
      if (status !== undefined) {
        // A running job renews `updatedAtMs` periodically, which alone is not worth reporting.
        const statusJson = stringifyStored({ ...status, updatedAtMs: 0 });
        // `opened` is undefined if nothing has changed, or if a later poll must decrypt it again.
        const opened = statusJson === lastStatusJson
          ? undefined
          : await raceAbort(open(status).catch(toUndefined), signal, toUndefined);
        if (opened !== undefined) {
          yield opened;
          if (isFinal(status.state)) return;
          lastStatusJson = statusJson;
        }
        if (!isFinal(status.state)) lastRecord = record;
      }
      // Progress renews a record, so a watcher that finds its job under way cannot tell its age.
      if (readResult && isFirstRead) isSparing ||= isUnderWay(record);
      isFirstRead &&= readResult === undefined;
      const knowsAge = record !== undefined && !(isSparing && isUnderWay(record));
      const sinceWriteMs = knowsAge ? records.now() - record.updatedAtMs : 0;
      const ageMs = Math.max(records.clock.elapsed() - startedAtMs, sinceWriteMs);
      const intervalMs = chooseInterval(record, ageMs, isSparing);
      const sleeping = records.sleepUntilAligned(
        readResult ? intervalMs : Math.max(intervalMs, SPARING_INTERVAL_MS),
      );
      await raceAbort(Promise.race([nextLocalWrite.promise, sleeping]), signal, toUndefined);
    }
  } finally {
    stopListening();
  }
}

/** A job can finish and be restarted between two reads. This returns how the watched job ended. */
function watchedStatusOf(
  id: string,
  record: JobRecord,
  lastRecord: JobRecord | undefined,
): JobStatus {
  const hasRestarted = lastRecord !== undefined && belongsToOtherStart(record, lastRecord);
  return hasRestarted && record.previous ? record.previous : statusOf(id, record);
}

/** Returns true for a job that has started, and for a parent. */
function isUnderWay(record: JobRecord | undefined): boolean {
  return record !== undefined && (record.state !== "waiting" || record.group !== undefined);
}

/**
 * Returns the time until the next read, which is a quarter of the job's age. A running job is read
 * more often, because someone may be waiting for it, whereas a backlog must cost few reads.
 *
 * @param isSparing True to make fewer reads, and to notice the job's end later.
 */
function chooseInterval(record: JobRecord | undefined, ageMs: number, isSparing: boolean): number {
  let wantedMs = ageMs / 4;
  if (isSparing) wantedMs = Math.max(ageMs / 3, isUnderWay(record) ? SPARING_INTERVAL_MS : 0);
  else if (record?.state === "running") wantedMs = Math.min(wantedMs, 4 * Math.sqrt(ageMs));
  // Round down to a power of two, so that watchers of jobs of a similar age share their sleeps.
  const intervalMs = 2 ** Math.floor(Math.log2(wantedMs));
  return Math.min(Math.max(MIN_INTERVAL_MS, intervalMs), MAX_INTERVAL_MS);
}

export function unknownJobError(id: string): BabelQueueError {
  return new BabelQueueError(
    "unknown_job",
    `Cannot follow job '${id}': it has no record. Either the record has expired, or the message ` +
      "was not published as a job. Such a message gets a record only when it first runs; to " +
      'wait for that run, pass ifUnknown: "wait". A job that was published in a ' +
      "transaction is also unknown if it was rolled back or erased, or if Jobs lacks the " +
      "option 'outbox'",
  );
}
