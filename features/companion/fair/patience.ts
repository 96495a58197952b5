/**
 * Decides how long `Feeder` waits for the messages that it has sent to the broker, before it
 * concludes that other consumers have taken them and sends more.
 *
 * Other fair workers send messages in return. A consumer of another SDK only takes them, so a long
 * wait after each batch would leave this worker idle most of the time.
 *
 * @module
 */

/** The usual wait, within which a healthy broker delivers. */
export const MAX_PATIENCE_MS = 100;
const MIN_PATIENCE_MS = 5;

/** How long one full wait in vain counts as proof of other consumers. A short wait proves nothing. */
const PROOF_MS = 3_000;

/** The wait of one feeder. Times are by `Clock.elapsed`. */
export class Patience {
  #provedUntilMs = -Infinity;
  /** The waits in vain since the last arrival. Each doubles the next, as the broker may be stuck. */
  #misses = 0;

  /** @param releaseMs The mean time that sending takes, which includes a round trip to the broker. */
  msAt(nowMs: number, releaseMs: number): number {
    if (nowMs >= this.#provedUntilMs) return MAX_PATIENCE_MS;
    return Math.min(MAX_PATIENCE_MS, Math.max(MIN_PATIENCE_MS, releaseMs) * 2 ** this.#misses);
  }

  onArrival(): void {
    this.#misses = 0;
  }

  onGiveUp(nowMs: number, waitedMs: number): void {
    this.#misses++;
    if (waitedMs >= MAX_PATIENCE_MS) this.#provedUntilMs = nowMs + PROOF_MS;
  }
}
