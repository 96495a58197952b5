/**
 * Limits the rate of `publishFailed` events for `EventHub`.
 *
 * A listener may publish every event that it receives. While the broker is rejecting publishes,
 * each failure would then cause the next one, in an endless loop.
 *
 * @module
 */

import { type Clock, sleepInBackground } from "../../core/clock.ts";

const WINDOW_MS = 1_000;
const MAX_FAILURES_PER_WINDOW = 10;

/**
 * Forwards the first `MAX_FAILURES_PER_WINDOW` failures of each window immediately. Later failures
 * are merged into one per queue, which is forwarded when the window ends. The merged failure has
 * the fields of the earliest one, and the sum of all their counts.
 */
export class FailureThrottle<Failure extends { readonly queue: string; readonly count: number }> {
  readonly #clock: Clock;
  readonly #forward: (failure: Failure) => void;
  readonly #mergedByQueue: Map<string, Failure> = new Map();
  /** Starts in the past, so that the first failure opens a window. */
  #windowEndMs = -Infinity;
  /** Failures in this window, including the merged ones that were forwarded when it opened. */
  #countInWindow = 0;
  /** Cancels the flush at the end of the window. It is set while merged failures are waiting. */
  #flushTimer: AbortController | undefined;

  constructor(clock: Clock, forward: (failure: Failure) => void) {
    this.#clock = clock;
    this.#forward = forward;
  }

  add(failure: Failure): void {
    const nowMs = this.#clock.elapsed();
    if (nowMs >= this.#windowEndMs) this.flush();
    this.#countInWindow++;
    if (this.#countInWindow <= MAX_FAILURES_PER_WINDOW) return this.#forward(failure);
    const mergedSoFar = this.#mergedByQueue.get(failure.queue);
    this.#mergedByQueue.set(
      failure.queue,
      mergedSoFar ? { ...mergedSoFar, count: mergedSoFar.count + failure.count } : failure,
    );
    if (this.#flushTimer) return;
    this.#flushTimer = new AbortController();
    const { signal } = this.#flushTimer;
    void sleepInBackground(this.#clock, this.#windowEndMs - nowMs, signal)
      .then(() => {
        if (!signal.aborted) this.flush();
      });
  }

  /** Forwards the merged failures, and starts a new window. */
  flush(): void {
    const mergedFailures = [...this.#mergedByQueue.values()];
    this.#mergedByQueue.clear();
    this.#flushTimer?.abort();
    this.#flushTimer = undefined;
    this.#windowEndMs = this.#clock.elapsed() + WINDOW_MS;
    this.#countInWindow = mergedFailures.length;
    for (const failure of mergedFailures) this.#forward(failure);
  }
}
