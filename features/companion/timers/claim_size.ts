/**
 * Decides how many due timers (delayed messages) the releaser claims from the store at a time.
 *
 * A crash or a failed removal can duplicate all of a claim's messages, so the size starts small,
 * and doubles only while there is a backlog and the store is quick.
 *
 * @module
 */

const MIN_CLAIM_SIZE = 50;
const MAX_CLAIM_SIZE = 500;
/** A call this slow resets the size, as handlers may be using up the store's connections. */
const SLOW_CALL_MS = 250;

export class ClaimSize {
  #current: number = MIN_CLAIM_SIZE;

  get current(): number {
    return this.#current;
  }

  /** Adapts to a claim of size `claimedSize` that has left due timers behind. */
  afterBacklog(claimedSize: number, callMs: number): void {
    const isQuick = callMs < SLOW_CALL_MS;
    this.#current = isQuick ? Math.min(MAX_CLAIM_SIZE, 2 * claimedSize) : MIN_CLAIM_SIZE;
  }

  afterRemoval(callMs: number): void {
    if (callMs >= SLOW_CALL_MS) this.reset();
  }

  reset(): void {
    this.#current = MIN_CLAIM_SIZE;
  }
}
