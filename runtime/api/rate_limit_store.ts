/**
 * The interface of a store that shares rate limits between processes. A worker asks the store for
 * _starts_, each of which permits one message to begin.
 *
 * @module
 */

/** A request for permission to start messages. */
export interface RateLimitRequest {
  /** The number of messages to start. With 0, the store only reports the current state. */
  readonly count: number;
  /** Maximum number of messages that start in any period of `perMs`. */
  readonly max: number;
  /** The length of the period, in milliseconds. */
  readonly perMs: number;
  /**
   * If true, the store grants all of `count` or none, because a part of a message's cost is of no
   * use. A store that ignores this stays safe, but wastes some of the quota.
   */
  readonly whole?: boolean;
  /** Aborted when the worker no longer waits for the answer. */
  readonly signal?: AbortSignal;
}

/** A store's answer to a request. */
export interface RateLimitGrant {
  /** The number of starts that the store has granted and counted, from 0 to `count`. */
  readonly taken: number;
  /** The number of further starts that could be granted. */
  readonly left: number;
  /** When `left` is 0, the time until another start can be granted, in milliseconds. */
  readonly waitMs: number;
}

/** The answer of a built-in store, which has more detail while the limit is paused. */
export interface PausedGrant extends RateLimitGrant {
  /** During a pause, when `left` is 0, the number of starts that remain for after the pause. */
  readonly unused?: number | undefined;
}

/** Adds `unused` to a grant, in place. It is not public, so the property is not enumerable. */
export function withUnused(grant: RateLimitGrant, unused: number): PausedGrant {
  return unused > 0 ? Object.defineProperty(grant, "unused", { value: unused }) : grant;
}

/**
 * Counts the starts of a rate limit for several processes. The store uses its own clock, so the
 * processes' clocks need not agree.
 */
export interface RateLimitStore {
  /**
   * Atomically grants as many of the requested starts as possible, without exceeding `max` in any
   * period of `perMs`.
   *
   * @param name Identifies the limit. It may contain a message's key, so it can be any text.
   * @param request The limit, and the number of starts.
   */
  take(name: string, request: RateLimitRequest): Promise<RateLimitGrant>;
  /**
   * Pauses a limit, because a handler has thrown a `RateLimitError`. It never shortens an existing
   * pause.
   *
   * @param name Identifies the limit, as in `take`.
   * @param forMs The length of the pause, in milliseconds.
   */
  pause?(name: string, forMs: number): Promise<void>;
}
