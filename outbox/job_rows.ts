/**
 * Hands the rows of jobs to the client's `Jobs`, which starts them. The relay does not send such a
 * row itself, because a job needs a record, and an id that is in use must start no second job.
 * `features/jobs/outbox_rows.ts` describes the row.
 *
 * @module
 */

import { BabelQueueError, ConnectionError } from "../core/errors.ts";
import { asError } from "../core/thrown.ts";
import { JOB_ROW_QUEUE } from "../internal/util/job_row_queue.ts";
import { withTimeout } from "../internal/util/timeouts.ts";
import type { ClientInternals, JobRowFailure } from "../runtime/api/internals.ts";
import type { OutboxRecord } from "./store.ts";

export function isJobRow({ queue, body }: Pick<OutboxRecord, "queue" | "body">): boolean {
  return queue === JOB_ROW_QUEUE && body.startsWith("[");
}

/**
 * Starts the jobs of some rows, and never rejects. Returns undefined for each row that is finished
 * with. A failure whose error is a `DeferError` only postpones its row, whatever its `kind`. A start
 * that completes after the timeout is harmless, because a row starts only one job.
 *
 * @param signal Aborts when the relay is forced to stop.
 */
export async function startJobRows(
  client: ClientInternals,
  rows: readonly OutboxRecord[],
  timeoutMs: number,
  signal: AbortSignal | undefined,
): Promise<readonly (JobRowFailure | undefined)[]> {
  const start = client.startJobRows ?? refuseWithoutJobs;
  const unanswered = (): Error =>
    new ConnectionError("Cannot start a job from the outbox: the companion has not answered");
  try {
    return await withTimeout(timeoutMs, client.clock, signal, () => start(rows), unanswered);
  } catch (error) {
    // The rows are not at fault if the relay has cancelled the call in order to stop, or if the
    // broker is down, because the companion is often on the broker's own server.
    const kind = signal?.aborted || client.hasLostConnection() ? "outage" : "later";
    return rows.map(() => ({ error: asError(error), kind }));
  }
}

function refuseWithoutJobs(): never {
  throw new BabelQueueError(
    "unsupported",
    "Cannot start a job from the outbox: the relay's client has no Jobs. Give that client the " +
      "workers' companion, and call new Jobs(bq) before you run the relay",
  );
}
