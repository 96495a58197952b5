/**
 * Learns how far away a server is, from the durations of calls to it.
 *
 * @module
 */

/** The first calls may open a connection, so fewer than this say nothing. */
const MIN_SAMPLES = 3;
const MAX_SAMPLES = 16;

export class RoundTrip {
  /** The shortest recent call, since a stall or a long poll only adds time. 0 while unknown. */
  ms = 0;
  readonly #durationsMs: number[] = [];

  record(durationMs: number): void {
    if (this.#durationsMs.push(durationMs) > MAX_SAMPLES) this.#durationsMs.shift();
    if (this.#durationsMs.length >= MIN_SAMPLES) this.ms = Math.min(...this.#durationsMs);
  }
}
