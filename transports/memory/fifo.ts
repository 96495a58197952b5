/**
 * The FIFO list in which a memory queue keeps its ready messages.
 * @module
 */

/** The array is compacted once at least this many slots, and half of all slots, are empty. */
const MIN_SLOTS_TO_COMPACT = 1_024;

/**
 * A FIFO list with amortised O(1) `push` and `shift`. It advances a head index, because
 * `Array.shift` moves every element of a long array. Items must not be `undefined`.
 */
export class Fifo<T> {
  #items: (T | undefined)[] = [];
  #head = 0;

  get size(): number {
    return this.#items.length - this.#head;
  }

  /** Returns the first item without removing it. */
  peek(): T | undefined {
    return this.#items[this.#head];
  }

  push(item: T): void {
    this.#items.push(item);
  }

  /** Removes and returns the first item. */
  shift(): T | undefined {
    const item = this.#items[this.#head];
    if (item === undefined) return undefined;
    this.#items[this.#head++] = undefined;
    if (this.#head === this.#items.length) {
      this.#items = [];
      this.#head = 0;
    } else if (this.#head >= MIN_SLOTS_TO_COMPACT && 2 * this.#head >= this.#items.length) {
      this.#items = this.#items.slice(this.#head);
      this.#head = 0;
    }
    return item;
  }

  /** Returns the item `index` places from the front, or undefined past the end. */
  at(index: number): T | undefined {
    return this.#items[this.#head + index];
  }

  /**
   * Returns the index of the first matching item, or `size` if there is none. This is a binary
   * search, so every item after a match must match too.
   */
  firstIndex(matches: (item: T) => boolean): number {
    let low = 0;
    for (let high = this.size; low < high;) {
      const middle = (low + high) >>> 1;
      if (matches(this.at(middle)!)) high = middle;
      else low = middle + 1;
    }
    return low;
  }

  /** Removes every item that does not match. */
  keep(matches: (item: T) => boolean): void {
    this.#items = (this.#items.slice(this.#head) as T[]).filter(matches);
    this.#head = 0;
  }
}
