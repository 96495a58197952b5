/**
 * Searches for claimable rows in windows, from the oldest row on. Rows behind a key that fails, or
 * that others have claimed, may be many; looking at all of them for each batch would cost more than
 * publishing.
 *
 * @module
 */

/** Rows that are looked at for each that is wanted: a batch may be in flight, and one be marked. */
const WINDOW_FACTOR = 3;
/** A window without a row to claim is followed by a wider one. */
const GROWTH = 4;
const MAX_WIDTH = 10_000;
/** Windows that one claim looks at. */
const MAX_WINDOWS = 20;
/** Claims after which it begins at the oldest row again, where rows may have become free. */
const MAX_CLAIMS = 20;

/** One look at a window. */
export interface SweepSteps<T> {
  /** Claims the free rows of the window after an id. */
  claim(after: string, width: number): Promise<T[]>;
  /** Id of the window's last row; undefined when nothing is behind the window. */
  end(after: string, width: number): Promise<string | undefined>;
}

/** Remembers where the last claim found rows. */
export class Sweep {
  #after = "0";
  #claims = 0;
  /** Rows that are looked at for each that is wanted. */
  #factor = WINDOW_FACTOR;

  /**
   * Claims from the first window that has a row to give.
   *
   * @param limit Rows that are wanted.
   * @param steps Looks at a window.
   */
  async next<T>(limit: number, steps: SweepSteps<T>): Promise<T[]> {
    if (++this.#claims > MAX_CLAIMS) this.#restart();
    let width = Math.max(limit, Math.min(MAX_WIDTH, limit * this.#factor));
    for (let windows = 0; windows < MAX_WINDOWS; windows++) {
      const found = await steps.claim(this.#after, width);
      if (found.length > 0) {
        // Where few keys have many rows, others are found in a wider window.
        const few = found.length < limit / 2;
        this.#factor = few ? Math.min(MAX_WIDTH, this.#factor * GROWTH) : WINDOW_FACTOR;
        return found;
      }
      const end = await steps.end(this.#after, width);
      if (end === undefined && this.#after === "0") return [];
      if (end === undefined) this.#restart();
      else this.#after = end;
      width = Math.max(width, Math.min(MAX_WIDTH, width * GROWTH));
    }
    return [];
  }

  #restart(): void {
    this.#after = "0";
    this.#claims = 0;
  }
}
