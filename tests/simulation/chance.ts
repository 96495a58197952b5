/**
 * A seeded random number generator, so that a seed always reproduces the same test.
 *
 * @module
 */

/** The mulberry32 generator. A simulation takes all its randomness from one instance. */
export class Chance {
  #state: number;

  constructor(seed: number) {
    // Scramble the seed, so that consecutive seeds do not produce similar sequences.
    this.#state = Math.imul(seed ^ 0x5bf03635, 0x9e3779b1) | 0;
  }

  /** Returns a number that is at least 0 and less than 1. */
  next(): number {
    this.#state = (this.#state + 0x6d2b79f5) | 0;
    let mixed = Math.imul(this.#state ^ (this.#state >>> 15), 1 | this.#state);
    mixed = (mixed + Math.imul(mixed ^ (mixed >>> 7), 61 | mixed)) ^ mixed;
    return ((mixed ^ (mixed >>> 14)) >>> 0) / 4_294_967_296;
  }

  /** Returns true with the given probability. A probability of 0 consumes no random number. */
  hits(probability: number): boolean {
    return probability > 0 && this.next() < probability;
  }

  /** Returns an integer from `min` to `max`, inclusive. */
  between(min: number, max: number): number {
    return min + Math.floor(this.next() * (max - min + 1));
  }

  pick<T>(list: readonly T[]): T {
    return list[Math.floor(this.next() * list.length)]!;
  }
}
