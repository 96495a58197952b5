/**
 * Lists how a worker behaves differently for its three callers: `run`, `consume`, and a webhook or
 * serverless function, whose messages are _pushed_ to it by a sender.
 *
 * @module
 */

import type { WorkerOptions } from "../api/run_options.ts";

export interface Mode {
  /** True if the worker stops at an empty queue, a manual pause or a long dependency outage. */
  readonly endsWithQueue: boolean;
  /** True if a sender is waiting for the response, so that no message may wait in the worker. */
  readonly isPushed: boolean;
  /**
   * True if the worker keeps the rate limits and breaker options of the queue's other workers. It
   * also measures an outage from its real beginning, even if that was before the worker started.
   */
  readonly adoptsGateState: boolean;
  /**
   * True if retrying is up to the sender. When a message fails, the later messages with the same
   * key then go back to the sender with it.
   */
  readonly senderRetries: boolean;
}

const RUN_MODE: Mode = {
  endsWithQueue: false,
  isPushed: false,
  adoptsGateState: false,
  senderRetries: false,
};
const CONSUME_MODE: Mode = {
  endsWithQueue: true,
  isPushed: false,
  adoptsGateState: false,
  senderRetries: false,
};
const PUSHED_MODE: Mode = {
  endsWithQueue: true,
  isPushed: true,
  adoptsGateState: true,
  senderRetries: true,
};

export function modeOf({ pushed, untilEmpty }: WorkerOptions): Mode {
  return pushed ? PUSHED_MODE : untilEmpty ? CONSUME_MODE : RUN_MODE;
}

/** How long a worker with `endsWithQueue` waits for a failed dependency before it stops. */
export const MAX_DEPENDENCY_WAIT_MS = 30_000;
