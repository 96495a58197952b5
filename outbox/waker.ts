/**
 * Lets an idle outbox relay sleep between polls, and wakes it early when rows are written.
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
 * rolls back, their rows wait for the next poll.
 */
export const WAKE_INTERVAL_MS = 10;

/** A sleep that `wake` can interrupt, even before the sleep has begun. */
export class Waker {
  readonly #clock: Clock;
  /** Aborted by `wake`, and replaced by the next `arm`. */
  #wakeController: AbortController = new AbortController();

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Interrupts the sleep that `arm` last prepared, whether or not it has begun. */
  readonly wake = (): void => this.#wakeController.abort();

  /**
   * Prepares a sleep. Call it before polling, so that a row written between an empty poll and the
   * sleep is not missed.
   *
   * @returns A function that sleeps for at most `ms`, or not at all if `wake` was called meanwhile.
   */
  arm(): (ms: number, signal: AbortSignal) => Promise<void> {
    if (this.#wakeController.signal.aborted) this.#wakeController = new AbortController();
    const { signal: wakeSignal } = this.#wakeController;
    return async (ms, signal) => {
      const wakeOrAbort = firstOf([wakeSignal, signal]);
      await sleep(this.#clock, ms, wakeOrAbort.signal);
      wakeOrAbort.end();
    };
  }
}
