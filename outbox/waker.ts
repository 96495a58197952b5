/**
 * Lets an idle outbox relay sleep between polls, and wakes it early when rows are written.
 *
 * A relay learns of a row in two ways. PostgreSQL notifies it of a commit. Its own store also
 * announces each write, on any database. The store cannot see the commit that follows, so the relay
 * polls at short intervals until it has claimed the row or `COMMIT_WAIT_MS` has passed. The
 * intervals then double until they are back at `pollIntervalMs`.
 *
 * @module
 */

import type { Clock } from "../core/clock.ts";
import { combineSignals, sleep } from "../internal/util/timeouts.ts";

/**
 * Minimum interval between two notifications from one store, because PostgreSQL serializes commits
 * that include a NOTIFY (see bench/outbox/outbox.bench.ts). A relay that has found rows polls again
 * after this interval, and then less and less often.
 *
 * Writes within the interval send no notification. So if the transaction that notifies is slow or
 * rolls back, another process's relay finds their rows only at its next poll.
 */
export const WAKE_INTERVAL_MS = 10;

/**
 * How long a relay keeps its shortest interval for a row that its store has written. The limit
 * bounds the polls that are wasted if the row is rolled back, or if another relay claims it.
 */
const COMMIT_WAIT_MS = 250;

/** The wakers of each store's running relays. */
const wakersByStore: WeakMap<object, Set<Waker>> = new WeakMap();

/** Tells the running relays of `store` that it has written a row, which may be committed soon. */
export function announceWrite(store: object, rowId: string): void {
  wakersByStore.get(store)?.forEach((waker) => waker.onRowWritten(rowId));
}

/** A relay's sleep between polls, which `wake` can interrupt even before it has begun. */
export class Waker {
  readonly #clock: Clock;
  readonly #pollIntervalMs: number;
  /** Aborted by `wake`, and replaced by the next `arm`. */
  #wakeController: AbortController = new AbortController();
  /** Doubles with each sleep. No sleep is longer than `#pollIntervalMs`. */
  #nextSleepMs: number = Infinity;
  /** Length of the sleep in progress, or 0 if there is none. */
  #currentSleepMs = 0;
  /** Maps each written but unclaimed row's id to the end of the wait for it, earliest first. */
  readonly #awaitedRows: Map<string, number> = new Map();

  constructor(clock: Clock, pollIntervalMs: number) {
    this.#clock = clock;
    this.#pollIntervalMs = pollIntervalMs;
  }

  /** Interrupts the sleep that `arm` last prepared, whether or not it has begun. */
  readonly wake = (): void => this.#wakeController.abort();

  /** Receives the writes that `store` announces, until the returned function is called. */
  followWrites(store: object): () => void {
    const wakers = wakersByStore.get(store) ?? new Set();
    wakersByStore.set(store, wakers.add(this));
    return () => void wakers.delete(this);
  }

  /**
   * Starts to wait for a row's commit. It does not interrupt the shortest sleep, so that a
   * transaction with many rows causes one poll per interval, and not one per row.
   */
  onRowWritten(id: string): void {
    // SQLite reuses the id of a row that was rolled back, and `set` alone would keep its position.
    this.#awaitedRows.delete(id);
    this.#forgetOverdueRows();
    this.#awaitedRows.set(id, this.#clock.elapsed() + COMMIT_WAIT_MS);
    if (this.#currentSleepMs > WAKE_INTERVAL_MS) this.wake();
  }

  /** Restarts the doubling intervals, because throttling may hide the next rows' notification. */
  onRowsClaimed(rows: readonly { readonly id: string }[]): void {
    for (const { id } of rows) this.#awaitedRows.delete(id);
    this.#nextSleepMs = WAKE_INTERVAL_MS;
  }

  #forgetOverdueRows(): void {
    const nowMs = this.#clock.elapsed();
    for (const [id, untilMs] of this.#awaitedRows) {
      if (untilMs > nowMs) break;
      this.#awaitedRows.delete(id);
    }
  }

  /**
   * Prepares a sleep. Call it before polling, so that a row written between an empty poll and the
   * sleep is not missed.
   *
   * @returns A function that sleeps until the next poll, or not at all if `wake` was called meanwhile.
   */
  arm(): (signal: AbortSignal) => Promise<void> {
    if (this.#wakeController.signal.aborted) this.#wakeController = new AbortController();
    const { signal: wakeSignal } = this.#wakeController;
    return async (signal) => {
      if (this.#awaitedRows.size > 0) this.#nextSleepMs = WAKE_INTERVAL_MS;
      this.#forgetOverdueRows();
      this.#currentSleepMs = Math.min(this.#nextSleepMs, this.#pollIntervalMs);
      this.#nextSleepMs *= 2;
      const wakeOrAbort = combineSignals([wakeSignal, signal]);
      await sleep(this.#clock, this.#currentSleepMs, wakeOrAbort.signal);
      wakeOrAbort.end();
      this.#currentSleepMs = 0;
    };
  }
}
