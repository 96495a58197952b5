/**
 * Runs all timeouts of an outbox relay or an idempotency plugin on one timer, which is cheaper than
 * a timer for each. The benchmark is `relay / bare loop` in `bench/outbox/`.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import { Deadlines } from "./deadlines.ts";

/** Puts timeouts on promises, and cancels its timer as soon as nothing is using it. */
export class SharedTimer {
  readonly #clock: Clock;
  #deadlines: Deadlines;
  /** The number of `reuseDuring` calls in progress. */
  #activeCallCount = 0;

  constructor(clock: Clock) {
    this.#clock = clock;
    this.#deadlines = new Deadlines(clock);
  }

  /** Keeps the timer alive until `work` settles, so that consecutive timeouts can reuse it. */
  async reuseDuring<T>(work: Promise<T>): Promise<T> {
    this.#activeCallCount++;
    try {
      return await work;
    } finally {
      this.#activeCallCount--;
      if (this.#activeCallCount === 0) {
        this.#deadlines.close();
        this.#deadlines = new Deadlines(this.#clock);
      }
    }
  }

  /** Returns true as soon as `promise` resolves or rejects, or false after `ms` milliseconds. */
  settledWithin(promise: Promise<unknown>, ms: number): Promise<boolean> {
    const result = Promise.withResolvers<boolean>();
    const deadline = this.#deadlines.add(ms, () => result.resolve(false));
    const onSettled = (): void => {
      this.#deadlines.remove(deadline);
      result.resolve(true);
    };
    promise.then(onSettled, onSettled);
    return this.reuseDuring(result.promise);
  }
}
