/**
 * The wait of an idle relay, which a write ends early.
 *
 * @module
 */

import type { Clock } from "../core/clock.ts";
import { firstOf, sleep } from "../internal/util/time_outs.ts";

/**
 * Minimum interval between two notifications of a store, in milliseconds: commits with a NOTIFY wait for
 * each other (bench/outbox/outbox.bench.ts). A relay that found rows polls again after this time, then less often.
 */
export const WAKE_INTERVAL_MS = 10;

/** Waits that a call ends. */
export class Waker {
  readonly #clock: Clock;
  #now: AbortController = new AbortController();

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Ends the wait that is armed. */
  readonly wake = (): void => this.#now.abort();

  /**
   * Arms a wait before the look that finds nothing, so that no write falls between the two.
   *
   * @returns Waits, at most `ms` milliseconds; not at all when it was woken since.
   */
  arm(): (ms: number, signal: AbortSignal) => Promise<void> {
    if (this.#now.signal.aborted) this.#now = new AbortController();
    const { signal: woken } = this.#now;
    return async (ms, signal) => {
      const first = firstOf([woken, signal]);
      await sleep(this.#clock, ms, first.signal);
      first.end();
    };
  }
}
