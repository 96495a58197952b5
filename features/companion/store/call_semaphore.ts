/**
 * Limits the number of concurrent calls to the companion's store. Waiting calls go oldest first.
 *
 * @module
 */

/** The size of the semaphore. More calls would time out while waiting for a pool's connection. */
const MAX_CONCURRENT_CALLS = 10;

export class CallSemaphore {
  readonly #waiters: Set<PromiseWithResolvers<void>> = new Set();
  #callsInFlight = 0;

  /**
   * Takes a permit. Returns a promise only if the caller must wait. If that rejects, it has none.
   */
  acquire(): Promise<void> | undefined {
    if (this.#callsInFlight < MAX_CONCURRENT_CALLS) {
      this.#callsInFlight++;
      return undefined;
    }
    const waiter = Promise.withResolvers<void>();
    this.#waiters.add(waiter);
    return waiter.promise;
  }

  release(): void {
    const [next] = this.#waiters;
    if (next) {
      // The permit passes straight to the oldest waiter, so the count stays the same.
      this.#waiters.delete(next);
      next.resolve();
    } else {
      this.#callsInFlight--;
    }
  }

  rejectWaiting(error: unknown): void {
    for (const { reject } of this.#waiters) reject(error);
    this.#waiters.clear();
  }
}
