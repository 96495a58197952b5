/**
 * Runs one attempt of a job: its plugins and its handler. If they throw, it stores the job's retry
 * or deferral. `JobWorker` stores a success or a final failure.
 *
 * `ctx["~run"]` is the worker's own state for the attempt. Its `reason` is set once it is aborted.
 *
 * @module
 */

import { codeOf } from "../../core/thrown.ts";
import type { MessageContext, SaveProgress } from "../../runtime/api/context.ts";
import { isFinalFailure, requestedDelayMs } from "../../runtime/delivery/decide.ts";
import { toDependencyError } from "../../runtime/delivery/outage.ts";
import type { JobRun } from "./job_run.ts";
import type { Records } from "./record_store.ts";
import type { Renewals } from "./renewals.ts";
import type { RunChange } from "./run_changes.ts";
import { startPolling } from "./run_polling.ts";
import { trackRunningJob } from "./running_jobs.ts";
import { awaitStore } from "./store_waits.ts";

export interface RetryRules {
  readonly maxAttempts: number;
  /** Returns the longest backoff that can follow an attempt. */
  delayMsAfter(attempt: number): number;
}

export class JobAttempt {
  readonly #ctx: MessageContext;
  readonly #run: JobRun;
  readonly #records: Records;
  readonly #renewals: Renewals;
  #handling: Promise<void> | undefined;

  constructor(ctx: MessageContext, run: JobRun, records: Records, renewals: Renewals) {
    this.#ctx = ctx;
    this.#run = run;
    this.#records = records;
    this.#renewals = renewals;
  }

  /** The promise of the plugins and the handler, once started. After an abort it outlasts `run`. */
  get handling(): Promise<void> | undefined {
    return this.#handling;
  }

  /**
   * Runs the plugins and the handler. Rethrows their error, unless the job is cancelled or split.
   */
  async run(next: () => Promise<void>, retries: RetryRules): Promise<void> {
    const ctx = this.#ctx;
    const run = this.#run;
    const stopPolling = startPolling(this.#records, ctx, run);
    const forgetJob = trackRunningJob(ctx);
    const saveProgress: SaveProgress = (isRequeued) => run.saveInterrupted(isRequeued);
    // Assigning the function directly would keep the payload in memory; see `renew_map.ts`.
    ctx["~run"].saveProgress = saveProgress;
    const handling = next();
    this.#handling = handling;
    try {
      // Do not wait past an abort, because a handler that has timed out may never return.
      await ctx.untilAborted(handling);
    } catch (error) {
      this.#stopTracking(stopPolling, forgetJob);
      if (!run.isCancelled) {
        // The job has a new message, which waits for the parts, so this one is no longer needed.
        if (run.role === "duplicate") return;
        const change = changeAfterError(error, ctx, run, retries);
        // A failed write must not change the outcome of the attempt.
        if (change && needsWrite(change, run)) await ctx.untimed(run.write(change)).catch(() => {});
        // A parent that only waits for its parts is not active, or it would never give up.
        if (change?.delayMs !== undefined && !ctx["~run"].rerun) {
          await awaitStore(ctx, this.#renewals.renew(ctx.messageId, run, change.delayMs));
        }
      }
      // Check again, because those writes may have revealed a cancel.
      if (!run.isCancelled) throw error;
      await handling.catch(() => {});
      // The abort may have rolled back a transaction in user middleware, so discard the result,
      // unless the handler has already committed its work together with the mark.
      if (ctx.hasUserMiddleware && !ctx["~run"].hasMark) run.handlerOutput = undefined;
    } finally {
      this.#stopTracking(stopPolling, forgetJob);
    }
  }

  #stopTracking(stopPolling: () => void, forgetJob: () => void): void {
    stopPolling();
    forgetJob();
    this.#ctx["~run"].saveProgress = undefined;
  }
}

/** Returns false for a deferral that leaves the record as good as it is. */
function needsWrite({ state, delayMs = 0 }: RunChange, run: JobRun): boolean {
  return state !== "waiting" || run.hasWritten || run.hasNewProgress ||
    run.expiresSoonAfter(delayMs);
}

/** Returns the job's change after an attempt threw, or undefined if there is none. */
function changeAfterError(
  error: unknown,
  ctx: MessageContext,
  run: JobRun,
  retries: RetryRules,
): RunChange | undefined {
  const { reason } = ctx["~run"];
  // After a lost lease or a shutdown, the job belongs to the next worker.
  if (reason !== undefined && codeOf(reason) !== "handler_timeout") return undefined;
  const code = codeOf(toDependencyError(error));
  // A deferral or an outage uses no attempt, so the job goes back to `waiting`.
  if (code === "deferred" || code === "dependency") {
    return { state: "waiting", delayMs: requestedDelayMs(error, "deferred") ?? 0 };
  }
  if (isFinalFailure(error, ctx.attempt, retries.maxAttempts)) {
    // `JobWorker.storeFailure` stores the final failure in a new run, so save this run's progress now.
    return run.hasNewProgress ? { state: "running" } : undefined;
  }
  const delayMs = requestedDelayMs(error, "retry_after") ?? retries.delayMsAfter(ctx.attempt);
  return { state: "retrying", failure: { error }, delayMs };
}
