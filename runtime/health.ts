/**
 * The types of `health()`.
 *
 * @module
 */

/** State of the work on one queue. */
export interface QueueHealth {
  /** The queue. */
  readonly queue: string;
  /** The state. */
  readonly state: "subscribing" | "working" | "backingOff" | "stopping";
  /** When a receive last answered, in Unix milliseconds. */
  readonly lastPollAtMs: number | null;
  /** The last failure. */
  readonly lastError: Error | null;
  /** Messages received and not yet decided: running handlers and what waits for one. */
  readonly inFlight: number;
  /** Messages that the worker delays locally before a retry. */
  readonly delayedLocally: number;
  /** Settles without an answer yet. */
  readonly settling: number;
  /** Handlers that ended after their message had been settled without them. */
  readonly lateResults: number;
}

/** State of a {@linkcode BabelQueue}. */
export interface Health {
  /** The state. */
  readonly state: "idle" | "working" | "stopping" | "closed";
  /** True when the connection is up. */
  readonly connected: boolean;
  /** One entry a queue that is worked on. */
  readonly queues: readonly QueueHealth[];
}
