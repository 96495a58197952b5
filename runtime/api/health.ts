/**
 * The types that `BabelQueue.health()` returns.
 *
 * @module
 */

import type { PauseReason, Stall } from "./events.ts";

/** The state of the worker on one queue. */
export interface QueueHealth {
  /** The name of the queue that the worker consumes. */
  readonly queue: string;
  /**
   * What the worker is doing. `backingOff` means that the broker or a plugin's dependency is
   * failing; see `lastError`.
   */
  readonly state: "subscribing" | "working" | "backingOff" | "paused" | "stopping";
  /** The cause of the pause; absent if the queue is not paused. */
  readonly paused?: PauseReason;
  /** The cause and the start of a stall; absent until the stall has lasted `stallAfterMs`. */
  readonly stalled?: Stall;
  /** The handlers and the waiting messages under `concurrency.shared`; absent without that option. */
  readonly shared?: {
    /** The number of handler calls in this worker. */
    readonly running: number;
    /** The number of messages in this worker that wait for a permit. */
    readonly waiting: number;
  };
  /**
   * The number of messages that the worker holds or has requested: those that can start now, plus
   * the prefetch.
   */
  readonly window: number;
  /** The time at which a receive from the broker last returned, in Unix milliseconds. */
  readonly lastPollAtMs: number | null;
  /** The most recent error, or null. */
  readonly lastError: Error | null;
  /**
   * The number of messages whose handler is running, or that are waiting for a free handler, their
   * key, their batch, a rate limit or a failed dependency.
   */
  readonly inFlight: number;
  /**
   * The number of messages that wait in the worker, either for a retry or because another delivery
   * holds the idempotency lock or the schedule's lease that they need.
   */
  readonly delayedLocally: number;
  /** The number of settlements, such as acknowledgements, that the broker has yet to confirm. */
  readonly settling: number;
  /** The number of handlers that finished after the worker had already settled their message. */
  readonly lateResults: number;
}

/** The health of a {@linkcode BabelQueue}. */
export interface Health {
  /** True when the client is healthy, which means that `reasons` is empty. */
  readonly ok: boolean;
  /** One sentence for each problem, such as that the broker is down or the client is stopping. */
  readonly reasons: readonly string[];
  /**
   * False when the client cannot recover by itself: it is closed, or a fatal error ended its last
   * run.
   */
  readonly alive: boolean;
  /** The client's lifecycle state. */
  readonly state: "idle" | "working" | "stopping" | "closed";
  /** True when the connection to the broker is up. */
  readonly connected: boolean;
  /**
   * The state of the store in the option `companion`; absent without one. `error` comes from that
   * store, or from publishing a delayed message that is due. It does not make `ok` false, because
   * the worker keeps running, unless only a restart can reconnect the store.
   */
  readonly companion?: { readonly error: Error | null };
  /** One entry for each queue that has a worker. */
  readonly queues: readonly QueueHealth[];
}
