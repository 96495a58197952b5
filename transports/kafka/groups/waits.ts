/**
 * Waits for news of a subscription, on one timer.
 *
 * @module
 */

import type { Clock } from "@bq/core/transport";

/** A worker waits after every few records, and a timer for each wait would cost more than the records. */
export class Waits {
  readonly #clock: Clock;
  #woken: PromiseWithResolvers<void> | undefined;
  #timer: { readonly atMs: number; readonly cancel: AbortController } | undefined;

  /** @param clock The clock. */
  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Resolves at the next `wake`, or after at most `ms` milliseconds. */
  wait(ms: number): Promise<void> {
    const atMs = this.#clock.elapsed() + ms;
    if (this.#timer === undefined || atMs < this.#timer.atMs) {
      this.#timer?.cancel.abort();
      const timer = this.#timer = { atMs, cancel: new AbortController() };
      void this.#clock.sleep(ms, timer.cancel.signal).then(() => {
        if (this.#timer === timer) this.clear();
      });
    }
    return (this.#woken ??= Promise.withResolvers()).promise;
  }

  /** Ends every wait. */
  wake(): void {
    this.#woken?.resolve();
    this.#woken = undefined;
  }

  /** Ends every wait, and the timer. */
  clear(): void {
    this.#timer?.cancel.abort();
    this.#timer = undefined;
    this.wake();
  }
}
