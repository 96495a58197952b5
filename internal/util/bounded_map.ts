/**
 * A map that cannot grow without limit.
 *
 * @module
 */

/**
 * A map that evicts the least recently set entry when it is full. Reads do not affect the order.
 *
 * @internal
 */
export class BoundedMap<K, V> extends Map<K, V> {
  readonly #maxSize: number;

  /** Creates an empty map that holds at most `maxSize` entries. */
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
