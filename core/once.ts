/**
 * Remembers what has been said, so that a warning is given once.
 *
 * @module
 */

/**
 * Tells the first occurrence of each key from the later ones.
 *
 * @internal
 */
export class Once {
  readonly #seen: Set<string> = new Set();

  /** Returns true the first time that it is called with a key. */
  first(key: string = ""): boolean {
    if (this.#seen.has(key)) return false;
    this.#seen.add(key);
    return true;
  }
}
