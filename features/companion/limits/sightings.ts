/**
 * Finds the dead entries of a cap's record without comparing clocks. An entry is dead once this
 * worker has seen it unchanged for `EXPIRY_MS` while the store answered, so an outage expires none.
 *
 * @module
 */

import { EXPIRY_MS } from "./cap_record.ts";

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

  isDead(stamp: string): boolean {
    return this.#unchangedMs.get(stamp)! >= EXPIRY_MS;
  }

  /** Starts over, because the store has failed. */
  reset(): void {
    this.#unchangedMs = new Map();
  }
}
