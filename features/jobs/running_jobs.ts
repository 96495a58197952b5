/**
 * Tracks the jobs that run in this process, so that an erasure or a publish can recognize the job
 * that calls it. The list belongs to no client, because a handler may use a client of its own.
 *
 * @module
 */

import { renewIfDue } from "../../internal/util/renew_map.ts";
import type { MessageContext } from "../../runtime/api/context.ts";
import type { JobRun } from "./job_run.ts";

const running: { idsByRun: Map<MessageContext["~run"], string>; startCount: number } = {
  idsByRun: new Map(),
  startCount: 0,
};

/** Records that a job runs, and returns the function that forgets it. */
export function trackRunningJob({ "~run": run, messageId }: MessageContext): () => void {
  running.idsByRun = renewIfDue(running.idsByRun, ++running.startCount).set(run, messageId);
  return () => running.idsByRun.delete(run);
}

export function jobIdOfSignal(signal: AbortSignal): string | undefined {
  return running.idsByRun.entries().find(([run]) => run.signal() === signal)?.[1];
}

/** Returns the run of job `id` if its whole handler runs in `transaction`, a `tx` or `tx.client`. */
export function findRunInTransaction(id: string, transaction: unknown): JobRun | undefined {
  for (const [run, runningId] of running.idsByRun) {
    if (runningId !== id) continue;
    const job = run.job as JobRun | undefined;
    const tx = job?.transaction;
    if (tx !== undefined && (transaction === tx || transaction === tx.client)) return job;
  }
  return undefined;
}
