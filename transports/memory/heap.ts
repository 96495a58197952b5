/**
 * The min-heap in which a memory queue orders its delayed, leased and requeued messages.
 * @module
 */

/** An item of a {@linkcode Heap}. Items are sorted by ascending `rank`, then by `order`. */
export interface HeapItem {
  /** Sort key. */
  rank: number;
  /** Tie-breaker; unique within a heap. */
  order: number;
  /** The item's index in the heap's array, or -1 if it is in no heap. The heap maintains it. */
  heapIndex: number;
}

/** A binary min-heap. Each item stores its own index, so any item can be removed in O(log n). */
export class Heap<T extends HeapItem> {
  readonly #items: T[] = [];

  get size(): number {
    return this.#items.length;
  }

  /** Returns the smallest item without removing it. */
  peek(): T | undefined {
    return this.#items[0];
  }

  /** Returns all items, in no particular order. */
  values(): readonly T[] {
    return this.#items;
  }

  /** Adds an item, which must not be in any heap. */
  push(item: T): void {
    this.#items.push(item);
    this.#siftUp(item, this.#items.length - 1);
  }

  /** Removes and returns the smallest item. */
  pop(): T | undefined {
    const first = this.#items[0];
    if (first !== undefined) this.remove(first);
    return first;
  }

  /** Removes an item, which must be in this heap. */
  remove(item: T): void {
    const index = item.heapIndex;
    item.heapIndex = -1;
    const last = this.#items.pop();
    if (last === undefined || last === item) return;
    // The last item fills the gap, and may belong either above or below it.
    this.#siftUp(last, index);
    this.#siftDown(last, last.heapIndex);
  }

  #siftUp(item: T, startIndex: number): void {
    let index = startIndex;
    while (index > 0) {
      const parent = this.#items[(index - 1) >> 1]!;
      if (sortsBefore(parent, item)) break;
      this.#place(parent, index);
      index = (index - 1) >> 1;
    }
    this.#place(item, index);
  }

  #siftDown(item: T, startIndex: number): void {
    let index = startIndex;
    for (;;) {
      let child = this.#items[2 * index + 1];
      const right = this.#items[2 * index + 2];
      if (child !== undefined && right !== undefined && sortsBefore(right, child)) child = right;
      if (child === undefined || sortsBefore(item, child)) break;
      const childIndex = child.heapIndex;
      this.#place(child, index);
      index = childIndex;
    }
    this.#place(item, index);
  }

  #place(item: T, index: number): void {
    this.#items[index] = item;
    item.heapIndex = index;
  }
}

function sortsBefore(left: HeapItem, right: HeapItem): boolean {
  return left.rank < right.rank || (left.rank === right.rank && left.order < right.order);
}
