/**
 * While a job's attempt runs, stores its state and progress in the background, and watches for a
 * cancel. It does so at each _poll_, a periodic callback of `Records`.
 *
 * @module
 */

import type { MessageContext } from "../../runtime/api/context.ts";
import type { JobRun } from "./job_run.ts";
import type { Records } from "./record_store.ts";

/** A _heartbeat_ stores the state `running`. A job that finishes before the first one skips it. */
const FIRST_HEARTBEAT_MS = 200;
const HEARTBEAT_INTERVAL_MS = 30_000;

/**
 * Starts storing the state and progress periodically, and checking for a cancel. It also checks
 * whenever this process writes the record through the same companion. Returns a function that
 * stops both the polling and the listening.
 */
export function startPolling(records: Records, ctx: MessageContext, run: JobRun): () => void {
  const { clock, link: { host: { closing } } } = records;
  let heartbeatAtMs = clock.elapsed() + FIRST_HEARTBEAT_MS;
  const onPoll = (poll: number): void => {
    run.recentParts = undefined;
    if (ctx["~run"].reason || closing.aborted) return;
    stopPolling = records.onNextPoll(onPoll);
    // A poll never awaits the store, which may be slow or down. A later poll tries again.
    if (run.isWriting) return;
    if (clock.elapsed() >= heartbeatAtMs || run.hasNewProgress) {
      run.write({ state: "running" }).then(
        () => heartbeatAtMs = clock.elapsed() + HEARTBEAT_INTERVAL_MS,
        () => {},
      );
    } else if (poll % 2 === 0 && run.hasWritten && run.storedJob.record?.state !== "done") {
      // Check for a cancel on even polls only, so that the reads of all runs share a batch.
      void run.checkForCancel();
    }
  };
  let stopPolling = records.onNextPoll(onPoll);
  const stopListening = records.listen(ctx.messageId, () => {
    if (!run.isWriting) void run.checkForCancel();
  });
  return () => {
    stopPolling();
    stopListening();
  };
}
