/**
 * Sizes a worker's _prefetch_: the messages that it receives before a handler slot is free.
 *
 * Without prefetch, a quick handler waits a round trip for each message. With too much, one worker
 * holds messages that another could run. So `Prefetch` keeps moving averages of the handler time
 * and the receive time, and allows as many messages as the handlers finish in a few round trips.
 *
 * @module
 */

/** Limits on the prefetched messages: the time needed to handle them, and their total size. */
const MAX_PREFETCH_MS = 50;
const MAX_PREFETCH_BYTES = 8 * 2 ** 20;
/** The prefetch should keep the handlers busy for this many round trips, plus the margin. */
const ROUND_TRIPS = 3;
const MARGIN_MS = 10;
/** The weight of a new sample in a moving average. */
const SAMPLE_WEIGHT = 1 / 8;

/** A timer that is this late shows that the event loop was blocked. */
const BLOCKED_AFTER_MS = 500;
/** The bounds of the number of handler runs for which prefetch is then suspended. */
const MIN_SUSPENDED_RUNS = 1_000;
const MAX_SUSPENDED_RUNS = 50_000;

/** The messages in the batches that are still filling, and how many more those batches can take. */
export interface Gathering {
  readonly gathered: number;
  readonly lacking: number;
}

/** The prefetch of one worker. It is given its measurements, and has no clock or timer. */
export class Prefetch {
  /** The longest recent handler run. It decays by 1 % with each run. */
  slowestMs = 0;
  /** The number of messages that may wait for a handler slot. */
  count: number;
  readonly #concurrency: number;
  /** The upper bound when `count` adapts; 0 if it does not adapt. */
  readonly #maxAdaptiveCount: number;
  /** What the option `prefetch` sets `count` to, unless prefetch is suspended; 0 without it. */
  readonly #fixedCount: number;
  #meanRunMs: number | undefined;
  #wasUsed = false;
  #meanReceiveMs = 0;
  #estimatedBodyBytes = 0;
  #suspendedRunsRemaining = 0;
  /** The number of consecutive messages that were for batch handlers. */
  #batchMessageStreak = 0;
  /** How many receives are still to return that began before `suspendAtEmptyQueue`. */
  #staleReceives = 0;
  #runCount = 0;
  /** The value of `#runCount` when the event loop was last blocked. */
  #blockedAtRun: number | undefined;

  /**
   * @param transportMax The transport's limit on prefetch; 0 if it allows none.
   * @param prefetchOption The option `prefetch`, which includes the running messages. If it is set,
   * `count` does not adapt.
   */
  constructor(concurrency: number, transportMax: number, prefetchOption: number | undefined) {
    this.#concurrency = concurrency;
    this.#maxAdaptiveCount = prefetchOption === undefined ? transportMax : 0;
    this.#fixedCount = transportMax > 0 ? Math.max(0, (prefetchOption ?? 0) - concurrency) : 0;
    this.count = this.#fixedCount;
  }

  /** The recent mean duration of a run. Undefined before the first. */
  get meanRunMs(): number | undefined {
    return this.#meanRunMs;
  }

  /** True if prefetched messages may be waiting. The worker then often checks for too many. */
  get wasUsed(): boolean {
    return this.#wasUsed;
  }

  /** Called before the worker receives. */
  markUsedIfEnabled(): void {
    this.#wasUsed ||= this.count > 0;
  }

  /** Called when the worker's check finds no prefetched message waiting, or finds an excess. */
  resetWasUsed(): void {
    this.#wasUsed = false;
  }

  /** Returns how many messages the worker may receive. A pause or rate limit may allow fewer. */
  room(freeSlots: number, waitingBytes: number): number {
    return freeSlots + (waitingBytes < MAX_PREFETCH_BYTES ? this.count : 0);
  }

  /**
   * Like `room`, for a queue with batch handlers. Nothing is prefetched, because a batch already
   * spreads one round trip over many messages. If the queue has plain handlers too, the next
   * message may be for either kind, so the room grows only while batch messages keep arriving.
   */
  roomWithBatches(
    freeSlots: number,
    batchSize: number,
    hasPlainHandlers: boolean,
    gathering: Gathering,
  ): number {
    if (freeSlots <= 0) return freeSlots;
    const batchRoom = Math.max(freeSlots * batchSize - gathering.gathered, gathering.lacking);
    return Math.max(
      freeSlots,
      hasPlainHandlers ? Math.min(batchRoom, freeSlots + this.#batchMessageStreak) : batchRoom,
    );
  }

  /** Records the duration of a receive that returned messages. */
  received(durationMs: number): void {
    this.#meanReceiveMs += (Math.min(durationMs, MAX_PREFETCH_MS) - this.#meanReceiveMs) *
      SAMPLE_WEIGHT;
  }

  /**
   * Records a message's size. One large message raises the estimate immediately, which can turn
   * prefetch off. It takes many small messages to lower the estimate again.
   */
  arrived(bytes: number, isBatched: boolean): void {
    this.#estimatedBodyBytes = Math.max(
      bytes,
      this.#estimatedBodyBytes + (bytes - this.#estimatedBodyBytes) * SAMPLE_WEIGHT,
    );
    this.#batchMessageStreak = isBatched ? this.#batchMessageStreak + 1 : 0;
  }

  /**
   * Records a run's duration, and adapts `count`. Each run raises `count` by at most 1, so it can
   * double each time that the prefetched messages are used up.
   */
  recordRun(durationMs: number): void {
    this.slowestMs = Math.max(durationMs, this.slowestMs * 0.99);
    const meanRunMs = this.#meanRunMs === undefined
      ? durationMs
      : this.#meanRunMs + (durationMs - this.#meanRunMs) * SAMPLE_WEIGHT;
    this.#meanRunMs = meanRunMs;
    const isSuspended = this.#suspendedRunsRemaining > 0;
    if (isSuspended) this.#suspendedRunsRemaining--;
    if (this.#maxAdaptiveCount === 0) {
      if (!isSuspended) this.count = this.#fixedCount;
      return;
    }
    this.#runCount++;
    if (isSuspended) return;
    const targetMs = Math.min(MAX_PREFETCH_MS, ROUND_TRIPS * this.#meanReceiveMs + MARGIN_MS);
    const targetCount = Math.min(
      this.#concurrency * targetMs / meanRunMs,
      MAX_PREFETCH_BYTES / this.#estimatedBodyBytes,
    );
    this.count = Math.min(this.count + 1, Math.floor(targetCount), this.#maxAdaptiveCount);
  }

  /**
   * Records how late a timer fired, to detect a handler that blocks the event loop. Meanwhile the
   * worker cannot requeue what it has prefetched. So prefetch is suspended for twice the number of
   * runs between the last two blocking handlers, which should cover the next one.
   */
  timerFired(latenessMs: number): void {
    if (latenessMs < BLOCKED_AFTER_MS || this.#runCount === 0) return;
    const runsSinceLastBlock = this.#runCount - (this.#blockedAtRun ?? this.#runCount);
    this.#blockedAtRun = this.#runCount;
    this.suspendForRuns(
      Math.min(MAX_SUSPENDED_RUNS, Math.max(MIN_SUSPENDED_RUNS, 2 * runsSinceLastBlock)),
    );
  }

  /** Suspends prefetch for some runs, for example so that requeued messages are not taken again. */
  suspendForRuns(runCount: number): void {
    this.#batchMessageStreak = 0;
    this.count = 0;
    this.#suspendedRunsRemaining = Math.max(this.#suspendedRunsRemaining, runCount);
  }

  /** Turns prefetch off for good. */
  turnOff(): void {
    this.suspendForRuns(Infinity);
  }

  /**
   * Turns prefetch off for good. Called after an empty receive, by a worker that stops at an empty
   * queue.
   *
   * @returns False if prefetch was on. The empty receive then proves nothing, because running
   * handlers may still retry or publish. The receives in flight are _stale_ for the same reason.
   */
  suspendAtEmptyQueue(receivesInFlight: number): boolean {
    const wasPrefetching = this.count > 0;
    this.turnOff();
    if (wasPrefetching) this.#staleReceives = receivesInFlight;
    return !wasPrefetching;
  }

  /** Called for each receive that returns. Returns true, and counts it down, if it is stale. */
  countOffStaleReceive(): boolean {
    if (this.#staleReceives === 0) return false;
    this.#staleReceives--;
    return true;
  }
}
