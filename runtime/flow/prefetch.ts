/**
 * Sizes the prefetch of a worker: beside what can start now, it takes what will start within a few round trips.
 *
 * @module
 */

/** Bounds of the work that waits for a handler: its time in milliseconds, and its bytes. */
const MAX_AHEAD_MS = 50;
const MAX_AHEAD_BYTES = 8 * 2 ** 20;
/** The prefetch lasts for this many round trips, and for a margin in milliseconds. */
const ROUND_TRIPS = 3;
const MARGIN_MS = 10;
/** The weight of a new measurement in a mean. */
const WEIGHT = 1 / 8;

/** A timer that is this late shows a blocked event loop, in milliseconds. */
const BLOCKED_AFTER_MS = 500;
/** The bounds of the number of runs for which the prefetch then stays closed. */
const MIN_BLOCKED_RUNS = 1_000;
const MAX_BLOCKED_RUNS = 50_000;

/** The number of messages in the batches that still gather, and the number that these lack. */
export interface Gathering {
  readonly gathered: number;
  readonly lacking: number;
}

/** Pure: it gets measurements, and has neither a clock nor a timer. */
export class Prefetch {
  /** The longest recent run of a handler, in milliseconds. */
  slowestMs = 0;
  /** The number of messages that may wait for a handler slot. */
  count: number;
  readonly #concurrency: number;
  /** The bound of the measured number; 0 where nothing is measured. */
  readonly #max: number;
  #runMs: number | undefined;
  #wasUsed = false;
  #receiveMs = 0;
  #bytes = 0;
  /** The number of runs for which the prefetch stays closed. */
  #closedFor = 0;
  /** The number of messages for batch handlers that have come in a row. */
  #batchedInARow = 0;
  #staleReceives = 0;
  /** The number of runs so far, and at the last block of the event loop. */
  #runs = 0;
  #blockedAtRun: number | undefined;

  /**
   * @param max The broker's bound of the prefetch; 0 where there is none to be had.
   * @param fixed The option `prefetch`. It takes the place of the measured number.
   */
  constructor(concurrency: number, max: number, fixed: number | undefined) {
    this.#concurrency = concurrency;
    this.#max = fixed === undefined ? max : 0;
    this.count = max > 0 ? Math.max(0, (fixed ?? 0) - concurrency) : 0;
  }

  /** True when the worker has prefetched since the last review that found nothing waiting. */
  get wasUsed(): boolean {
    return this.#wasUsed;
  }

  /** Notes that the worker asks for messages. */
  markUsedIfEnabled(): void {
    this.#wasUsed ||= this.count > 0;
  }

  /** Notes a review that has found no prefetch waiting, or has found it to be excess. */
  resetWasUsed(): void {
    this.#wasUsed = false;
  }

  /** Returns the number of single messages that may come. The gate may allow fewer. */
  room(freeSlots: number, waitingBytes: number): number {
    return freeSlots + (waitingBytes < MAX_AHEAD_BYTES ? this.count : 0);
  }

  /**
   * The same with batch handlers. Nothing is prefetched, because a batch pays for its round trip by its size.
   * Nobody knows the kind of the next message. So beside plain handlers, the room grows with the run of batch kinds.
   */
  roomWithBatches(freeSlots: number, size: number, hasPlain: boolean, open: Gathering): number {
    if (freeSlots <= 0) return freeSlots;
    const fills = Math.max(freeSlots * size - open.gathered, open.lacking);
    return Math.max(freeSlots, hasPlain ? Math.min(fills, freeSlots + this.#batchedInARow) : fills);
  }

  /** Notes a receive that has brought messages after `ms` milliseconds. */
  received(ms: number): void {
    this.#receiveMs += (Math.min(ms, MAX_AHEAD_MS) - this.#receiveMs) * WEIGHT;
  }

  /** Notes a message that has come. One large message closes the prefetch, and many small ones open it again. */
  arrived(bytes: number, isBatched: boolean): void {
    this.#bytes = Math.max(bytes, this.#bytes + (bytes - this.#bytes) * WEIGHT);
    this.#batchedInARow = isBatched ? this.#batchedInARow + 1 : 0;
  }

  /** Notes a run of `ms` milliseconds. Each adds one message, so the prefetch doubles as it is used up. */
  ran(ms: number): void {
    this.slowestMs = Math.max(ms, this.slowestMs * 0.99);
    if (this.#max === 0) return;
    this.#runs++;
    const runMs = this.#runMs = this.#runMs === undefined
      ? ms
      : this.#runMs + (ms - this.#runMs) * WEIGHT;
    if (this.#closedFor > 0) return void this.#closedFor--;
    const aheadMs = Math.min(MAX_AHEAD_MS, ROUND_TRIPS * this.#receiveMs + MARGIN_MS);
    const fitting = Math.min(this.#concurrency * aheadMs / runMs, MAX_AHEAD_BYTES / this.#bytes);
    this.count = Math.min(this.count + 1, Math.floor(fitting), this.#max);
  }

  /**
   * Notes how late a timer has fired. While a handler computes, the worker cannot requeue what it has prefetched.
   * So it prefetches nothing for twice the distance between such handlers, which covers the next one.
   */
  timerFired(lateMs: number): void {
    if (lateMs < BLOCKED_AFTER_MS || this.#runs === 0) return;
    const distance = this.#runs - (this.#blockedAtRun ?? this.#runs);
    this.#blockedAtRun = this.#runs;
    this.suspendForRuns(Math.min(MAX_BLOCKED_RUNS, Math.max(MIN_BLOCKED_RUNS, 2 * distance)));
  }

  /** Closes the prefetch for a number of runs, so that a message which goes back is not taken ahead again. */
  suspendForRuns(forRuns: number): void {
    this.count = this.#batchedInARow = 0;
    this.#closedFor = Math.max(this.#closedFor, forRuns);
  }

  /**
   * Notes an empty receive of a worker that ends with its queue, and prefetches no more.
   *
   * @returns False when it asked ahead: running handlers may still retry or publish something.
   */
  suspendAtEmptyQueue(openReceives: number): boolean {
    const askedAhead = this.count > 0;
    this.suspendForRuns(Infinity);
    if (askedAhead) this.#staleReceives = openReceives;
    return !askedAhead;
  }

  /** Notes that a receive has answered. Returns true when it was open at such an empty one, and so is as old. */
  countOffStaleReceive(): boolean {
    if (this.#staleReceives === 0) return false;
    this.#staleReceives--;
    return true;
  }
}
