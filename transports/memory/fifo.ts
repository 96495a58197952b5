/**
 * A first-in-first-out list.
 * @module
 */

/** Slots given up at the front before the array is cut; a cut moves what is left. */
const MIN_CUT = 1_024;

/** First in, first out, in amortised O(1) at any length; `Array.shift` moves a long array each time. */
export class Fifo<T> {
  #items: (T | undefined)[] = [];
  #head = 0;

  /** Number of items. */
  get size(): number {
    return this.#items.length - this.#head;
  }

  /** The first item, or undefined. */
  peek(): T | undefined {
    return this.#items[this.#head];
  }

  /** @param item Goes to the end. */
  push(item: T): void {
    this.#items.push(item);
  }

  /** Takes the first item out. */
  shift(): T | undefined {
    const item = this.#items[this.#head];
    if (item === undefined) return undefined;
    this.#items[this.#head++] = undefined;
    if (this.#head === this.#items.length) {
      this.#items = [];
      this.#head = 0;
    } else if (this.#head >= MIN_CUT && 2 * this.#head >= this.#items.length) {
      this.#items = this.#items.slice(this.#head);
      this.#head = 0;
    }
    return item;
  }

  /** The item at an index, counted from the first; undefined behind the last. */
  at(index: number): T | undefined {
    return this.#items[this.#head + index];
  }

  /** The index of the first item that passes a test, or the size. All later items must pass it too. */
  firstIndex(passes: (item: T) => boolean): number {
    let low = 0;
    for (let high = this.size; low < high;) {
      const middle = (low + high) >>> 1;
      if (passes(this.at(middle)!)) high = middle;
      else low = middle + 1;
    }
    return low;
  }

  /** Keeps only the items that pass a test. */
  keep(passes: (item: T) => boolean): void {
    this.#items = (this.#items.slice(this.#head) as T[]).filter(passes);
    this.#head = 0;
  }
}
