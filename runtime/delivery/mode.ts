/**
 * Says once how `run`, `consume` and pushed messages differ for a worker.
 *
 * @module
 */

import type { WorkerOptions } from "../api/run_options.ts";

/** How a worker behaves for the call that it serves. */
export interface Mode {
  /** True when it ends at an empty queue, at a manual pause, and after a long outage of a dependency. */
  readonly endsWithQueue: boolean;
  /** True for a webhook or a serverless call. Its sender waits for the answer, so no message may wait in the worker. */
  readonly isPushed: boolean;
  /** True when it keeps to the limits of the queue's other workers, and counts an outage that began before it. */
  readonly adoptsGateState: boolean;
  /** True when the sender makes each retry, so that the later messages of a key go back with a failed one. */
  readonly senderRetries: boolean;
}

const RUN: Mode = {
  endsWithQueue: false,
  isPushed: false,
  adoptsGateState: false,
  senderRetries: false,
};
const CONSUME: Mode = {
  endsWithQueue: true,
  isPushed: false,
  adoptsGateState: false,
  senderRetries: false,
};
const PUSHED: Mode = {
  endsWithQueue: true,
  isPushed: true,
  adoptsGateState: true,
  senderRetries: true,
};

/** Returns the mode of a worker. */
export function modeOf({ pushed, untilEmpty }: WorkerOptions): Mode {
  return pushed ? PUSHED : untilEmpty ? CONSUME : RUN;
}

/** Time for which a worker that must end with its queue waits for a failed dependency, in milliseconds. */
export const MAX_DEPENDENCY_WAIT_MS = 30_000;
