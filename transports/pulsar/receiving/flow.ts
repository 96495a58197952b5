/**
 * Applies the worker's window to a consumer: its permits, and its receiver queue.
 *
 * @module
 */

/** The largest receiver queue of the WebSocket service. */
export const MAX_RECEIVER_QUEUE = 1_000;
/** The receiver queue of a native client while the window is open. Nothing but a close empties it, so it stays small. */
export const LARGE_RECEIVER_QUEUE = 64;
/** Most messages, and about the most bytes, that wait behind busy keys while others are received. */
const MAX_LOOK_AHEAD = 1_000;
const MAX_LOOK_AHEAD_BYTES = 64 * 1_024 * 1_024;

/**
 * The receiver queue of a consumer without the option `receiverQueueSize`. It is fixed while the consumer is open, so
 * it follows the bound of the window. A prefetch of 1 means, as on other brokers, that no message waits for a busy worker.
 */
export function receiverQueueOf(prefetch: number): number {
  return prefetch <= 1 ? 0 : Math.min(prefetch, MAX_RECEIVER_QUEUE);
}

/** A fair worker may have this many more permits open than its prefetch. */
const FAIR_SPARE_PERMITS = 8;
/** While it receives a backlog, it earns up to this many more, to cover the distance to the broker. */
export const MAX_EXTRA_PERMITS = 128;

/**
 * The open permits with which a fair worker begins, and the most messages that may stay in its consumer. They miss
 * their turn there, because the broker no longer counts them as ready.
 */
export function fairPermitsOf(prefetch: number): number {
  return prefetch + FAIR_SPARE_PERMITS;
}

/** Counts the permits of one subscription: one for each message that a receive asks for. */
export class Flow {
  readonly #maxPermits: number;
  #extraPermits = 0;
  #largestBytes = 1;

  constructor(maxPermits: number = Infinity) {
    this.#maxPermits = maxPermits;
  }

  /** Number of messages that may wait behind busy keys. */
  get lookAhead(): number {
    return Math.min(MAX_LOOK_AHEAD, Math.floor(MAX_LOOK_AHEAD_BYTES / this.#largestBytes));
  }

  /** Notes the size of a message. */
  arrived(bytes: number): void {
    this.#largestBytes = Math.max(this.#largestBytes, bytes);
  }

  /** Raises the bound on open permits by one. A call for each arrival doubles it in a round trip. */
  raisePermitLimit(): void {
    this.#extraPermits = Math.min(this.#extraPermits + 1, MAX_EXTRA_PERMITS);
  }

  /** Returns to the first bound. */
  resetPermitLimit(): void {
    this.#extraPermits = 0;
  }

  /**
   * Returns the number of permits to send now.
   *
   * @param window The messages that the receives wait for, and those that wait for a receive.
   * @param permits Permits that are sent and not used.
   * @param left Messages that are left of a snapshot, or Infinity.
   */
  missing(
    { wanted, length }: { readonly wanted: number; readonly length: number },
    permits: number,
    left: number,
  ): number {
    // While a receive waits, every message in the window has a busy key.
    const blocked = wanted > 0 ? Math.min(length, this.lookAhead) : 0;
    const maxPermits = this.#maxPermits + this.#extraPermits;
    const missing = Math.min(wanted + blocked, left, maxPermits) - length - permits;
    // Many permits go out in few frames.
    return 8 * missing > permits ? Math.max(0, missing) : 0;
  }
}
