/**
 * Lets an idle outbox relay sleep between polls, and wakes it early when rows are written.
 *
 * A relay learns of a row in two ways. PostgreSQL notifies it of a commit. Its own store also
 * announces each write, on any database. The store cannot see the commit that follows, so the relay
 * then polls at doubling intervals until it is back at `pollIntervalMs`.
 *
 * @module
 */

import type { Clock } from "../core/clock.ts";
import { firstOf, sleep } from "../internal/util/timeouts.ts";

/**
 * Minimum interval between two notifications from one store, because PostgreSQL serializes commits
 * that include a NOTIFY (see bench/outbox/outbox.bench.ts). A relay that has found rows polls again
 * after this interval, and then less and less often.
 *
 * Writes within the interval send no notification. So if the transaction that notifies is slow or
 * rolls back, another process's relay finds their rows only at its next poll.
 */
export const WAKE_INTERVAL_MS = 10;

/** The wakers of each store's running relays. */
const wakersByStore: WeakMap<object, Set<Waker>> = new WeakMap();

/** Tells the running relays of `store` that it has written a row, which may be committed soon. */
export function announceWrite(store: object): void {
  wakersByStore.get(store)?.forEach((waker) => waker.expectRows());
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
   * Restarts the doubling intervals. It does not interrupt the shortest sleep, so that a transaction
   * with many rows causes one poll per interval, and not one per row.
   */
  expectRows(): void {
    this.#nextSleepMs = WAKE_INTERVAL_MS;
    if (this.#currentSleepMs > WAKE_INTERVAL_MS) this.wake();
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
      this.#currentSleepMs = Math.min(this.#nextSleepMs, this.#pollIntervalMs);
      this.#nextSleepMs *= 2;
      const wakeOrAbort = firstOf([wakeSignal, signal]);
      await sleep(this.#clock, this.#currentSleepMs, wakeOrAbort.signal);
      wakeOrAbort.end();
      this.#currentSleepMs = 0;
    };
  }
}
