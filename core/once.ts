/**
 * Lets a caller emit each warning only once.
 *
 * @module
 */

/**
 * Tracks which keys have been seen. Keys are never forgotten.
 *
 * @internal
 */
export class Once {
  readonly #seen: Set<string> = new Set();

  /** Records a key, and returns true if it had not been seen before. */
  first(key: string = ""): boolean {
    if (this.#seen.has(key)) return false;
    this.#seen.add(key);
    return true;
  }
}
