/**
 * Implements `Jobs.watch` by polling a job's stored _record_ until its state is final.
 *
 * A new job may finish quickly, so it first gets _early_ reads, at short and growing intervals.
 * Then the watcher joins the client's shared poll (`Records.nextPoll`), and later skips every
 * second poll. A write by this process through the same companion wakes the watcher immediately.
 *
 * Polling can miss a change, and notices the end of a long job about 260 ms late on average.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { firstOf } from "../../internal/util/timeouts.ts";
import { closedError } from "../../transports/kit/rules.ts";
import type { CommittedJobs, JobView } from "./committed_jobs.ts";
import { holdsId, isFinal, type JobRecord, statusOf } from "./record_format.ts";
import { stringifyStored } from "./record_json.ts";
import type { Records } from "./record_store.ts";
import { belongsToOtherStart } from "./starts.ts";
import type { JobStatus, JobWatchOptions } from "./types.ts";

/** After this many shared polls, a watcher starts to skip every second one. */
const POLLS_BEFORE_SLOWDOWN = 8;

/** The bounds of the interval between early reads, which is about a quarter of the job's age. */
const MIN_EARLY_INTERVAL_MS = 4;
const MAX_EARLY_INTERVAL_MS = 128;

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
  try {
    for (let pollCount = 0; !signal?.aborted;) {
      if (records.link.host.closing.aborted) {
        throw closedError(`follow job '${id}'`, "the client is closed");
      }
      nextLocalWrite = Promise.withResolvers();
      // `readResult` is undefined if the read failed or the signal aborted.
      const readResult = await firstOf(read(), signal, toUndefined);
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
          : await firstOf(open(status).catch(toUndefined), signal, toUndefined);
        if (opened !== undefined) {
          yield opened;
          if (isFinal(status.state)) return;
          lastStatusJson = statusJson;
        }
        if (!isFinal(status.state)) lastRecord = record;
      }
      const earlyIntervalMs = readResult &&
        chooseEarlyInterval(record, records.clock.elapsed() - startedAtMs, records.now());
      if (earlyIntervalMs !== undefined) {
        const earlySleep = records.sleepUntilAligned(earlyIntervalMs);
        await firstOf(Promise.race([nextLocalWrite.promise, earlySleep]), signal, toUndefined);
        continue;
      }
      const waitForPoll = (): Promise<number | undefined> =>
        firstOf(Promise.race([nextLocalWrite.promise, records.nextPoll()]), signal, toUndefined);
      const pollNumber = await waitForPoll();
      pollCount++;
      // All slow watchers skip the odd polls, so that their reads still coincide.
      if (pollNumber !== undefined && pollNumber % 2 === 1 && pollCount >= POLLS_BEFORE_SLOWDOWN) {
        await waitForPoll();
      }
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

/** Returns the interval for early reads, or undefined if the job is unlikely to finish soon. */
function chooseEarlyInterval(
  record: JobRecord | undefined,
  watchDurationMs: number,
  nowMs: number,
): number | undefined {
  if (record !== undefined && (record.state !== "waiting" || record.group)) return undefined;
  const ageMs = Math.max(watchDurationMs, nowMs - (record?.updatedAtMs ?? nowMs));
  // Round down to a power of two, so that watchers of jobs of a similar age share their sleeps.
  const intervalMs = Math.max(MIN_EARLY_INTERVAL_MS, 2 ** Math.floor(Math.log2(ageMs / 4)));
  return intervalMs <= MAX_EARLY_INTERVAL_MS ? intervalMs : undefined;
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
