/**
 * The interface of a store that shares rate limits between processes.
 *
 * @module
 */

/** A request for permission to start messages. */
export interface RateLimitRequest {
  /** The number of messages to start. With 0 the store only reports the current state. */
  readonly count: number;
  /** Maximum number of messages that start in any period of `perMs`. */
  readonly max: number;
  /** The length of the period, in milliseconds. */
  readonly perMs: number;
  /** Aborted when the worker no longer waits for the answer. */
  readonly signal?: AbortSignal;
}

/** The answer of a store. */
export interface RateLimitGrant {
  /** The number of starts that the store has granted and counted, from 0 to `count`. */
  readonly taken: number;
  /** Number of starts that could be granted after these. */
  readonly left: number;
  /** When `left` is 0, the time until one more can be granted, in milliseconds. */
  readonly waitMs: number;
}

/** The answer of a built-in store. During a pause it says how many starts are left for the time after it. */
export interface PausedGrant extends RateLimitGrant {
  readonly unused?: number | undefined;
}

/** Adds `unused` to the answer of a pause. It is no part of the public answer, and so is not enumerable. */
export function withUnused(grant: RateLimitGrant, unused: number): PausedGrant {
  return unused > 0 ? Object.defineProperty(grant, "unused", { value: unused }) : grant;
}

/**
 * Counts the starts of a rate limit for several processes. It uses its own clock, so their clocks
 * may differ.
 */
export interface RateLimitStore {
  /**
   * Atomically grants as many of the requested starts as possible, without exceeding `max` in any
   * period of `perMs`.
   *
   * @param name The name of the limit. It may contain the key of a message, so it can be any text.
   * @param request The limit, and the number of starts.
   */
  take(name: string, request: RateLimitRequest): Promise<RateLimitGrant>;
  /**
   * Pauses a limit, because a handler has thrown a `RateLimitError`. It never shortens an existing
   * pause.
   *
   * @param name The name of the limit.
   * @param forMs The time, in milliseconds.
   */
  pause?(name: string, forMs: number): Promise<void>;
}
