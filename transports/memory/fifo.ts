/**
 * The FIFO list in which a memory queue keeps its ready messages.
 * @module
 */

/** `shift` compacts the array once this many slots, and at least half of all slots, are empty. */
const COMPACT_THRESHOLD = 1_024;

/**
 * A FIFO list with amortised O(1) `push` and `shift`. It advances a head index, because
 * `Array.shift` moves every element of a long array. Items must not be `undefined`.
 */
export class Fifo<T> {
  #items: (T | undefined)[] = [];
  #headIndex = 0;

  get size(): number {
    return this.#items.length - this.#headIndex;
  }

  peek(): T | undefined {
    return this.#items[this.#headIndex];
  }

  push(item: T): void {
    this.#items.push(item);
  }

  shift(): T | undefined {
    const item = this.#items[this.#headIndex];
    if (item === undefined) return undefined;
    this.#items[this.#headIndex] = undefined;
    this.#headIndex++;
    if (this.#headIndex === this.#items.length) {
      this.#items = [];
      this.#headIndex = 0;
    } else if (this.#headIndex >= COMPACT_THRESHOLD && 2 * this.#headIndex >= this.#items.length) {
      this.#items = this.#items.slice(this.#headIndex);
      this.#headIndex = 0;
    }
    return item;
  }

  /** Returns the item at `index`, counted from the front, or undefined past the end. */
  at(index: number): T | undefined {
    return this.#items[this.#headIndex + index];
  }

  /**
   * Returns the index of the first matching item, or `size` if there is none. This is a binary
   * search, so every item after a match must match too.
   */
  binarySearch(matches: (item: T) => boolean): number {
    let low = 0;
    for (let high = this.size; low < high;) {
      const middle = (low + high) >>> 1;
      if (matches(this.at(middle)!)) high = middle;
      else low = middle + 1;
    }
    return low;
  }

  retain(shouldKeep: (item: T) => boolean): void {
    this.#items = (this.#items.slice(this.#headIndex) as T[]).filter(shouldKeep);
    this.#headIndex = 0;
  }
}
