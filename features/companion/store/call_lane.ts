/**
 * Holds the unsent requests for one server of the companion's store, and divides them into batches.
 *
 * `CallBatcher` runs _loops_, each of which sends one batch at a time until the lane is empty. A
 * new loop normally first _collects_: it waits a microtask for more requests. At most one loop
 * collects.
 *
 * @module
 */

/** The limits of one batch. A request that is larger than `MAX_BATCH_BYTES` is sent alone. */
const MAX_BATCH_SIZE = 500;
const MAX_BATCH_BYTES = 1_048_576;
/** A lane with several calls in flight divides its requests, but into no smaller batches. */
const MIN_SHARE_SIZE = 16;
/** Such a lane sends once it has collected this many, so the server works while more are made. */
const EARLY_SHARE_SIZE = 64;

export interface Ticket {
  /**
   * Requests with the same id take effect in the order in which they were made, unless
   * `maxInFlight` is set.
   */
  readonly id: string;
  readonly bytes?: number;
  /** Requests with the same `caller` may share a call on any store. Their ids must be unique. */
  readonly caller?: object | undefined;
  /** True if even a full store must accept this write, such as the retry of a failed message. */
  readonly evenIfFull?: boolean | undefined;
  /**
   * Returns an error if the request is no longer wanted. It is asked just before a lane sends it.
   */
  readonly calledOff?: (() => Error | undefined) | undefined;
}

// This does not extend `PromiseWithResolvers`, because a user's `lib` may lack that type.
export interface Pending<Request, Answer> extends Ticket {
  readonly request: Request;
  readonly promise: Promise<Answer>;
  readonly resolve: (answer: Answer) => void;
  readonly reject: (error: unknown) => void;
}

export interface LaneOptions {
  /** If true, no call contains the same id twice. */
  readonly isDistinct?: boolean;
  /** Replaces `MAX_BATCH_BYTES`, for requests whose bytes are not sent. */
  readonly maxBatchBytes?: number;
  /** The number of calls that a lane may have in flight. Above 1, it keeps no order. */
  readonly maxInFlight?: number;
}

export class Lane<Request, Answer> {
  /** True if the lane belongs to a server that the store has named, and false for a `caller`. */
  readonly isServerKnown: boolean;
  readonly #options: LaneOptions;
  readonly #unsent: Set<Pending<Request, Answer>> = new Set();
  /** The number of loops, including one that collects. */
  #loopCount = 0;
  #isCollecting = false;

  constructor(options: LaneOptions, isServerKnown: boolean) {
    this.#options = options;
    this.isServerKnown = isServerKnown;
  }

  get isEmpty(): boolean {
    return this.#unsent.size === 0;
  }

  get hasLoops(): boolean {
    return this.#loopCount > 0;
  }

  get mayStartCollecting(): boolean {
    return !this.#isCollecting && this.#spareLoopCount > 0;
  }

  /** True if a further loop should send immediately, while another goes on collecting. */
  get shouldSendEarly(): boolean {
    return this.#isCollecting && this.#unsent.size >= EARLY_SHARE_SIZE && this.#spareLoopCount > 0;
  }

  get #spareLoopCount(): number {
    return (this.#options.maxInFlight ?? 1) - this.#loopCount;
  }

  add(queued: Pending<Request, Answer>): void {
    this.#unsent.add(queued);
  }

  beginLoop(start: "collect" | "sendEarly"): void {
    this.#loopCount++;
    if (start === "collect") this.#isCollecting = true;
  }

  endCollecting(): void {
    this.#isCollecting = false;
  }

  endLoop(): void {
    this.#loopCount--;
  }

  rejectWaiting(error: unknown): void {
    for (const { reject } of this.#unsent) reject(error);
    this.#unsent.clear();
  }

  /** Removes the next batch, and rejects the called-off requests that it meets. It may be empty. */
  takeBatch(): Pending<Request, Answer>[] {
    const { maxInFlight = 1, maxBatchBytes = MAX_BATCH_BYTES, isDistinct } = this.#options;
    const maxSize = Math.min(MAX_BATCH_SIZE, this.#shareSize());
    // The calls share a connection, and each one's timeout runs while those before it are sent. So
    // the limit on bytes applies to all of them together.
    const maxBytes = maxBatchBytes / maxInFlight;
    const batch: Pending<Request, Answer>[] = [];
    // This stays empty unless `isDistinct` is set.
    const takenIds = new Set<string>();
    let bytes = 0;
    for (const queued of this.#unsent) {
      const error = queued.calledOff?.();
      if (error) {
        this.#unsent.delete(queued);
        queued.reject(error);
        continue;
      }
      bytes += queued.bytes ?? 0;
      if (batch.length === maxSize || (batch.length > 0 && bytes > maxBytes)) break;
      // A second request with the same id stays in the lane for a later batch.
      if (takenIds.has(queued.id)) continue;
      if (isDistinct) takenIds.add(queued.id);
      this.#unsent.delete(queued);
      batch.push(queued);
    }
    return batch;
  }

  /**
   * Divides the requests between this loop and those that may still start. The server can then
   * work on one share while this process encodes the next, or reads the answer to the previous.
   */
  #shareSize(): number {
    // While another loop is collecting, it will take the requests that are still to come.
    const shareCount = this.#isCollecting ? 1 : 1 + this.#spareLoopCount;
    return Math.max(MIN_SHARE_SIZE, Math.ceil(this.#unsent.size / shareCount));
  }
}
