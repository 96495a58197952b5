/**
 * Tracks the jobs that run in this process, so that an erasure can recognize the job that calls it.
 * The list belongs to no client, because a handler may erase with a client of its own.
 *
 * @module
 */

import { renewIfDue } from "../../internal/util/renew_map.ts";
import type { MessageContext } from "../../runtime/api/context.ts";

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
