/**
 * Applies an erasure: it searches and removes until a search finds nothing. One pass is not enough,
 * because running workers retry messages, create parts and store late results.
 *
 * @module
 */

import { BabelQueueError } from "../../../../core/errors.ts";
import { asError } from "../../../../core/thrown.ts";
import { sleep } from "../../../../internal/util/timeouts.ts";
import { jobIdOfSignal } from "../../../jobs/running_jobs.ts";
import type { ErasureGap, ErasureReport } from "../../model/erasure.ts";
import type { Erasure } from "./context.ts";
import { jobGap, limitGaps, UNSEARCHABLE_OUTBOX } from "./gaps.ts";
import { jobsOf } from "./job_trees.ts";
import { Removal } from "./removal.ts";
import { countsOf, type Survey, survey } from "./survey.ts";

const MAX_PASSES = 8;
/** The wait for workers to release what they hold. It doubles with each pass, up to the maximum. */
const FIRST_WAIT_MS = 250;
const MAX_WAIT_MS = 2_000;

type Outcome = Pick<ErasureReport, "gaps" | "completeAtMs">;

/** The only error that `apply` throws during its passes. A job could overlook one in a report. */
class OwnJobError extends BabelQueueError {}

/** @param planned What the plan has found. The report has that if no search finishes. */
export async function runPasses(erasure: Erasure, planned: Outcome): Promise<ErasureReport> {
  const { records, tracker } = erasure;
  const removal = new Removal(erasure);
  const state = { outcome: planned, wasClean: false };
  const report = (): Omit<ErasureReport, "stopped"> => ({
    ...state.outcome,
    counts: tracker.removed.list(),
    done: tracker.removed.total,
    passes: tracker.pass,
  });
  try {
    tracker.signal?.throwIfAborted();
    for (let isFinished = false; !isFinished;) isFinished = await runPass(erasure, removal, state);
    // Expired records keep their data until a sweep, and no worker may be running. The sweep comes
    // last, so that its failure spares no message, and it covers records that expired meanwhile.
    await records?.removeExpired(tracker.signal);
    return { ...report(), stopped: false };
  } catch (error) {
    if (error instanceof OwnJobError) throw error;
    const stopped = tracker.signal?.aborted === true;
    const isOwnAbort = stopped && error === tracker.signal!.reason;
    return { ...report(), stopped, ...(!isOwnAbort && { error: asError(error) }) };
  }
}

/** Returns true if this was the last pass. */
async function runPass(
  erasure: Erasure,
  removal: Removal,
  state: { outcome: Outcome; wasClean: boolean },
): Promise<boolean> {
  const { bq, tracker } = erasure;
  tracker.startPass();
  const found = await survey(erasure);
  const isLastPass = tracker.pass === MAX_PASSES;
  const gaps = isLastPass ? [...found.gaps, ...remainingGaps(found)] : found.gaps;
  state.outcome = { gaps, completeAtMs: found.completeAtMs };
  const isClean = countsOf(found).total === 0 && !found.isWaiting;
  // A worker can move a message past one search, so a second search must agree.
  const isConfirmedClean = isClean && (state.wasClean || !found.hasWorkers);
  if (isLastPass || isConfirmedClean) {
    // While there are gaps, the tags stay, so that a later erasure finds these jobs again. But
    // no later erasure can close the gap of a custom outbox store.
    if (gaps.every((gap) => gap === UNSEARCHABLE_OUTBOX)) await removal.untag(found.trees);
    return true;
  }
  state.wasClean = isClean;
  assertSparesCaller(found, tracker.signal);
  await removal.remove(found);
  if (found.isWaiting) {
    const waitMs = Math.min(FIRST_WAIT_MS * 2 ** (tracker.pass - 1), MAX_WAIT_MS);
    await sleep(bq.internals.clock, waitMs, tracker.signal);
  }
  tracker.signal?.throwIfAborted();
  return false;
}

/** A job that cancelled itself would abort its own erasure, and would never be retried. */
function assertSparesCaller({ trees }: Survey, signal: AbortSignal | undefined): void {
  const callerId = signal && jobIdOfSignal(signal);
  if (callerId === undefined || !trees.flatMap(jobsOf).some(({ id }) => id === callerId)) return;
  throw new OwnJobError(
    "invalid_option",
    `Cannot erase by this filter: it would cancel the job '${callerId}', which runs the erasure. ` +
      "Add '-urn:…' to the filter, for the URN of that job and of any parent",
  );
}

function remainingGaps(found: Survey): ErasureGap[] {
  const queues = new Set(countsOf(found).list().map(({ queue }) => queue));
  const queueGaps = [...queues].map((queue): ErasureGap => ({
    place: queue === null ? "the job records" : `queue '${queue}'`,
    queue,
    reason: "remaining",
    text: `the customer still had data here after ${MAX_PASSES} searches`,
    nextStep: "Stop publishing for the customer, and erase again.",
  }));
  const orphanGaps = found.orphans.map((job) =>
    jobGap(job, "held", "its handler may still be running", "Erase again.")
  );
  return [...queueGaps, ...limitGaps(orphanGaps)];
}
