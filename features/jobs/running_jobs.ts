/**
 * Tracks the jobs that run in this process, so that an erasure can recognize the job that calls it.
 * The set belongs to no client, because a handler may erase with a client of its own.
 *
 * @module
 */

import type { MessageContext } from "../../runtime/api/context.ts";

export const runningJobs: Set<MessageContext> = new Set();

export function jobIdOfSignal(signal: AbortSignal): string | undefined {
  return runningJobs.values().find((ctx) => ctx["~run"].signal() === signal)?.messageId;
}
