/**
 * One timer for all timeouts of a relay (bench line: `relay / bare loop`).
 *
 * @module
 */

import type { Clock } from "../core/clock.ts";
import { Deadlines } from "../internal/util/deadlines.ts";

/** Limits waits, and leaves no timer behind. */
export class SharedTimer {
  readonly #clock: Clock;
  #deadlines: Deadlines;
  #users = 0;

  constructor(clock: Clock) {
    this.#clock = clock;
    this.#deadlines = new Deadlines(clock);
  }

  /** Keeps the timer between the waits of `work`. */
  async reuseDuring<T>(work: Promise<T>): Promise<T> {
    this.#users++;
    try {
      return await work;
    } finally {
      if (--this.#users === 0) {
        this.#deadlines.close();
        this.#deadlines = new Deadlines(this.#clock);
      }
    }
  }

  /** Waits for `promise` at most `ms` milliseconds, and returns true if it has settled. */
  settledWithin(promise: Promise<unknown>, ms: number): Promise<boolean> {
    const result = Promise.withResolvers<boolean>();
    const deadline = this.#deadlines.add(ms, () => result.resolve(false));
    const settled = (): void => {
      this.#deadlines.remove(deadline);
      result.resolve(true);
    };
    promise.then(settled, settled);
    return this.reuseDuring(result.promise);
  }
}
