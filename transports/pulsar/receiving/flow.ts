/**
 * Calculates the flow control of a Pulsar consumer: how many _permits_ to send, each of which
 * requests one message, and the size of the _receiver queue_, into which the client prefetches.
 *
 * A _fair_ worker shares its handlers evenly among tenants. It cannot choose among messages that
 * wait in its consumer, because the broker no longer counts them as ready. So it gets few permits.
 *
 * One round trip of a fair worker fetches up to `prefetch` + 136 messages, or `prefetch` + 8 if
 * they are redelivered or were batched by another producer.
 *
 * @module
 */

/** The largest receiver queue that Pulsar's WebSocket service allows. */
export const MAX_RECEIVER_QUEUE = 1_000;
/**
 * The size of a native client's receiver queue while the worker wants many more messages than its
 * `prefetch` option (see `consumer_size.ts`). It is still modest, because only closing the consumer
 * returns the queued messages to the broker.
 */
export const LARGE_RECEIVER_QUEUE = 64;
/**
 * Limits on the _look-ahead_: the messages that wait for an earlier message with the same key,
 * while the consumer keeps receiving in order to find other keys.
 */
const MAX_LOOK_AHEAD = 1_000;
const MAX_LOOK_AHEAD_BYTES = 64 * 1_024 * 1_024;

/**
 * Returns the default `receiverQueueSize`. The size is fixed while the consumer is open, so it is
 * based on `prefetch`, which is fixed too. As on other brokers, a prefetch of 1 means that no
 * message waits for a busy worker.
 */
export function defaultReceiverQueueSize(prefetch: number): number {
  return prefetch <= 1 ? 0 : Math.min(prefetch, MAX_RECEIVER_QUEUE);
}

/** A fair worker may have this many outstanding permits in addition to its prefetch. */
const FAIR_SPARE_PERMITS = 8;
/** While it receives a backlog, a fair worker earns up to this many more, to hide the latency. */
export const MAX_EXTRA_PERMITS = 128;

/** A fair worker's initial permit limit, and how many messages may stay in its consumer. */
export function fairPermitLimit(prefetch: number): number {
  return prefetch + FAIR_SPARE_PERMITS;
}

/** What `Flow` needs to know about a subscription's `ReceiveBuffer`. */
interface BufferState {
  /** The number of messages that pending receives want. */
  readonly wanted: number;
  readonly length: number;
  /** True if a pending receive is about to get buffered messages. */
  readonly isCollecting?: boolean;
}

/** Decides how many permits a subscription sends: one for each message that a receive wants. */
export class Flow {
  readonly #basePermitLimit: number;
  #extraPermits = 0;
  #largestMessageBytes = 1;

  constructor(basePermitLimit: number = Infinity) {
    this.#basePermitLimit = basePermitLimit;
  }

  /** The look-ahead limit in messages. The byte limit is estimated from the largest message. */
  get lookAhead(): number {
    return Math.min(MAX_LOOK_AHEAD, Math.floor(MAX_LOOK_AHEAD_BYTES / this.#largestMessageBytes));
  }

  arrived(bytes: number): void {
    this.#largestMessageBytes = Math.max(this.#largestMessageBytes, bytes);
  }

  /** Raises the permit limit by one. Calling this for each arrival doubles it per round trip. */
  raisePermitLimit(): void {
    this.#extraPermits = Math.min(this.#extraPermits + 1, MAX_EXTRA_PERMITS);
  }

  resetPermitLimit(): void {
    this.#extraPermits = 0;
  }

  /**
   * Returns the number of permits to send now.
   *
   * @param outstandingPermits Permits that were sent, and whose messages have not arrived.
   * @param snapshotLimit Undelivered messages of a fixed-size read, otherwise `Infinity`.
   */
  permitsToSend(
    { wanted, length, isCollecting }: BufferState,
    outstandingPermits: number,
    snapshotLimit: number,
  ): number {
    // If a receive is waiting and not collecting, every buffered message must be blocked by an
    // earlier message of its key. Such messages cannot serve it, so request others in their place.
    const blocked = wanted > 0 && !isCollecting ? Math.min(length, this.lookAhead) : 0;
    const limit = this.#basePermitLimit + this.#extraPermits;
    const shortfall = Math.min(wanted + blocked, snapshotLimit, limit) - length -
      outstandingPermits;
    // To save frames, wait until the shortfall exceeds an eighth of the outstanding permits.
    return 8 * shortfall > outstandingPermits ? Math.max(0, shortfall) : 0;
  }
}
