/**
 * A map that cannot grow without limit.
 *
 * @module
 */

/**
 * A map that, when it is full, forgets the entry that was set longest ago.
 *
 * @internal
 */
export class BoundedMap<K, V> extends Map<K, V> {
  readonly #maxSize: number;

  /** Makes an empty map for at most `maxSize` entries. */
  constructor(maxSize: number) {
    super();
    this.#maxSize = maxSize;
  }

  /** Sets an entry, and makes it the newest. */
  override set(key: K, value: V): this {
    this.delete(key);
    super.set(key, value);
    if (this.size > this.#maxSize) this.delete(this.keys().next().value!);
    return this;
  }
}
