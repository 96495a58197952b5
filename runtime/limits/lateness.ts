/**
 * Decides whether a shared limit's grant is too late to use, because its starts would fall into a
 * later period than the one that counts them. An even delay is harmless, since it shifts all starts
 * alike. So a delay is compared with the usual one, which this module learns.
 *
 * @module
 */

/** A grant is late if it was held up longer than usual by this, and by a quarter period. */
const MIN_LATENESS_MS = 250;
/** The number of recent delays that show how long one usually takes. */
const MAX_SAMPLES = 16;

/** @param extraMs How much longer than usual the grant was held up. */
export function isLate(extraMs: number, perMs: number): boolean {
  return extraMs > Math.max(MIN_LATENESS_MS, perMs / 4);
}

/** Learns how long a step takes, so that its ordinary jitter does not count as lateness. */
export class UsualDelay {
  /**
   * The upper quartile of the recent durations, which a rare stall does not raise. It is at least
   * the last duration, so a step that turns slow for good wastes only one round of grants.
   */
  usualMs: number | undefined;
  readonly #durationsMs: number[] = [];
  #upperQuartileMs = 0;
  #lastSampleAtMs = -Infinity;

  record(startedAtMs: number, nowMs: number): void {
    // Steps that overlap count as one, because one stall holds them all up.
    if (startedAtMs >= this.#lastSampleAtMs) {
      this.#lastSampleAtMs = nowMs;
      if (this.#durationsMs.push(nowMs - startedAtMs) > MAX_SAMPLES) this.#durationsMs.shift();
      const sortedMs = this.#durationsMs.toSorted((a, b) => a - b);
      this.#upperQuartileMs = sortedMs[Math.floor((sortedMs.length - 1) * 0.75)]!;
    }
    this.usualMs = Math.max(this.#upperQuartileMs, nowMs - startedAtMs);
  }
}
