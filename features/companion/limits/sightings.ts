/**
 * Measures how long the entries of a cap's record have been unchanged, without comparing clocks. It
 * counts only the time in which the store answered, so an outage expires no entry.
 *
 * @module
 */

/** A longer gap between two reads counts as this, because the store may have been down meanwhile. */
const MAX_COUNTED_GAP_MS = 4_000;

/** What one worker has seen of one record. */
export class Sightings {
  /** For each _stamp_, a text that changes with every write of an entry, how long it has lasted. */
  #unchangedMs: ReadonlyMap<string, number> = new Map();
  #readAtMs = 0;

  /** Records the stamps of one read. `nowMs` is by `Clock.elapsed`. */
  record(stamps: readonly string[], nowMs: number): void {
    const gapMs = Math.min(nowMs - this.#readAtMs, MAX_COUNTED_GAP_MS);
    this.#readAtMs = nowMs;
    this.#unchangedMs = new Map(stamps.map((stamp) => {
      const earlierMs = this.#unchangedMs.get(stamp);
      return [stamp, earlierMs === undefined ? 0 : earlierMs + gapMs];
    }));
  }

  unchangedMsOf(stamp: string): number {
    return this.#unchangedMs.get(stamp)!;
  }

  /** Starts over, because the store has failed. */
  reset(): void {
    this.#unchangedMs = new Map();
  }
}
