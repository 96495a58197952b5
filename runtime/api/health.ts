/**
 * The types of `health()`.
 *
 * @module
 */

import type { DeprecatedHealth } from "../../internal/compat/health.ts";
import type { PauseReason, Stall } from "./events.ts";

/** The state of the worker on one queue. */
export interface QueueHealth {
  /** The queue. */
  readonly queue: string;
  /** The state. `backingOff`: the broker or a dependency of a plugin fails; see `lastError`. */
  readonly state: "subscribing" | "working" | "backingOff" | "paused" | "stopping";
  /** The cause of the pause; absent if the queue is not paused. */
  readonly paused?: PauseReason;
  /** The cause and the start of a stall; absent until the stall has lasted `stallAfterMs`. */
  readonly stalled?: Stall;
  /**
   * The number of messages that the worker holds or has requested: those that can start now, plus
   * the prefetch. `health()` always sets it.
   */
  readonly window?: number;
  /** The time at which a receive last returned, in Unix milliseconds. */
  readonly lastPollAtMs: number | null;
  /** The last failure. */
  readonly lastError: Error | null;
  /** Messages whose handler runs, or that wait for a free handler, their key, their batch, a rate limit or a failed dependency. */
  readonly inFlight: number;
  /** Messages that the worker delays locally before a retry, or that wait for another delivery's claim. */
  readonly delayedLocally: number;
  /** Settlements that the broker has not confirmed yet. */
  readonly settling: number;
  /** Handlers that finished after their message had been settled without waiting for them. */
  readonly lateResults: number;
}

/** State of a {@linkcode BabelQueue}. */
export interface Health {
  /** True when the client is healthy, which means that `reasons` is empty. */
  readonly ok: boolean;
  /**
   * One sentence for each problem, for example that the broker is down or the client is stopping.
   */
  readonly reasons: readonly string[];
  /**
   * False when the client cannot recover by itself: it is closed, or a fatal error ended its last
   * run.
   */
  readonly alive: boolean;
  /** The state. */
  readonly state: "idle" | "working" | "stopping" | "closed";
  /** True when the connection is up. */
  readonly connected: boolean;
  /**
   * The failure of the companion's store, or of a due timer; absent without a companion. It does
   * not make `ok` false, because the worker keeps running.
   */
  readonly companion?: { readonly error: Error | null };
  /** One entry for each queue that has a worker. */
  readonly queues: readonly (QueueHealth & DeprecatedHealth)[];
}

/** The state of a queue as a worker reports it. Only a {@linkcode QueueHealth} that is built by hand may lack `window`. */
export interface ReportedQueueHealth extends QueueHealth {
  /** The number of messages that the worker holds or has requested. */
  readonly window: number;
}

/** The result of `health()`. */
export interface ReportedHealth extends Health {
  /** One entry for each queue that has a worker. */
  readonly queues: readonly (ReportedQueueHealth & DeprecatedHealth)[];
}
