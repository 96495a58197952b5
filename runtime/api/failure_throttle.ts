/**
 * Bounds the rate of `publishFailed`. A listener may publish each event that it gets, and while the broker refuses,
 * each failure would then cause the next one.
 *
 * @module
 */

import { type Clock, sleepInBackground } from "../../core/clock.ts";

const WINDOW_MS = 1_000;
const MAX_PER_WINDOW = 10;

/** Passes on the first failures of each second at once, and at its end the sum of the others for each queue. */
export class FailureThrottle<Failure extends { readonly queue: string; readonly count: number }> {
  readonly #clock: Clock;
  readonly #pass: (failure: Failure) => void;
  readonly #sums: Map<string, Failure> = new Map();
  #windowEndMs = -Infinity;
  #passed = 0;
  #timer: AbortController | undefined;

  constructor(clock: Clock, pass: (failure: Failure) => void) {
    this.#clock = clock;
    this.#pass = pass;
  }

  add(failure: Failure): void {
    const nowMs = this.#clock.elapsed();
    if (nowMs >= this.#windowEndMs) this.flush();
    if (this.#passed++ < MAX_PER_WINDOW) return this.#pass(failure);
    const sum = this.#sums.get(failure.queue);
    this.#sums.set(failure.queue, sum ? { ...sum, count: sum.count + failure.count } : failure);
    if (this.#timer) return;
    const { signal } = this.#timer = new AbortController();
    void sleepInBackground(this.#clock, this.#windowEndMs - nowMs, signal)
      .then(() => signal.aborted || this.flush());
  }

  /** Passes on the sums, and begins a new second. */
  flush(): void {
    const sums = [...this.#sums.values()];
    this.#sums.clear();
    this.#timer?.abort();
    this.#timer = undefined;
    this.#windowEndMs = this.#clock.elapsed() + WINDOW_MS;
    this.#passed = sums.length;
    for (const sum of sums) this.#pass(sum);
  }
}
