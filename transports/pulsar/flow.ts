/**
 * Decides how many messages a consumer asks for.
 *
 * @module
 */

/** The largest receiver queue of the WebSocket service. */
export const MAX_RECEIVER_QUEUE = 1_000;
/** A delivery that is acknowledged within this many milliseconds shows that the handlers are quick. */
const QUICK_MS = 20;
/** Most messages, and about the most bytes, that wait behind busy keys while others are received. */
const MAX_LOOK_AHEAD = 1_000;
const MAX_LOOK_AHEAD_BYTES = 64 * 1_024 * 1_024;

/**
 * The receiver queue of a consumer without the option `receiverQueueSize`. A prefetch of 1 means, as on other
 * brokers, that no message waits for a busy worker.
 */
export function receiverQueueOf(prefetch: number): number {
  return prefetch <= 1 ? 0 : Math.min(prefetch, MAX_RECEIVER_QUEUE);
}

/**
 * Counts the permits of one subscription. Each free handler slot is one. Quick handlers would wait a round trip
 * for each message, so they get more permits ahead. Slow handlers get none: their messages would wait here while
 * another worker is idle.
 */
export class Flow {
  readonly #maxAhead: number;
  #ahead = 0;
  #largestBytes = 1;

  constructor(receiverQueueSize: number) {
    this.#maxAhead = receiverQueueSize;
  }

  /** Number of messages that may wait behind busy keys. */
  get lookAhead(): number {
    return Math.min(MAX_LOOK_AHEAD, Math.floor(MAX_LOOK_AHEAD_BYTES / this.#largestBytes));
  }

  /** Notes the size of a message. */
  arrived(bytes: number): void {
    this.#largestBytes = Math.max(this.#largestBytes, bytes);
  }

  /** Notes the time from a delivery to its acknowledgement. */
  acknowledged(afterMs: number): void {
    this.#ahead = afterMs > QUICK_MS ? 0 : Math.min(this.#ahead + 1, this.#maxAhead);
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
    const missing = Math.min(wanted + blocked + this.#ahead, left) - length - permits;
    // Permits ahead go out in few frames.
    return missing > Math.min(this.#ahead / 2, permits) ? Math.max(0, missing) : 0;
  }
}
