/**
 * The min-heap in which a memory queue orders its delayed, leased and requeued messages.
 * @module
 */

/** An item of a {@linkcode Heap}. Items are sorted by ascending `rank`, then by `order`. */
export interface HeapItem {
  /** The sort key: a due time, a lease expiry or a sequence number, depending on the heap. */
  rank: number;
  /** A sequence number that breaks ties between equal ranks. It is unique within a heap. */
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

  pop(): T | undefined {
    const smallest = this.#items[0];
    if (smallest !== undefined) this.remove(smallest);
    return smallest;
  }

  /** Removes an item, which must be in this heap. */
  remove(item: T): void {
    const gapIndex = item.heapIndex;
    item.heapIndex = -1;
    const lastItem = this.#items.pop();
    if (lastItem === undefined || lastItem === item) return;
    // The last item fills the gap, and may belong either above or below it.
    this.#siftUp(lastItem, gapIndex);
    this.#siftDown(lastItem, lastItem.heapIndex);
  }

  #siftUp(item: T, startIndex: number): void {
    let index = startIndex;
    while (index > 0) {
      const parent = this.#items[(index - 1) >> 1]!;
      if (sortsBefore(parent, item)) break;
      this.#storeAt(parent, index);
      index = (index - 1) >> 1;
    }
    this.#storeAt(item, index);
  }

  #siftDown(item: T, startIndex: number): void {
    let index = startIndex;
    for (;;) {
      let smallerChild = this.#items[2 * index + 1];
      const rightChild = this.#items[2 * index + 2];
      if (
        smallerChild !== undefined && rightChild !== undefined &&
        sortsBefore(rightChild, smallerChild)
      ) smallerChild = rightChild;
      if (smallerChild === undefined || sortsBefore(item, smallerChild)) break;
      const childIndex = smallerChild.heapIndex;
      this.#storeAt(smallerChild, index);
      index = childIndex;
    }
    this.#storeAt(item, index);
  }

  #storeAt(item: T, index: number): void {
    this.#items[index] = item;
    item.heapIndex = index;
  }
}

function sortsBefore(a: HeapItem, b: HeapItem): boolean {
  return a.rank < b.rank || (a.rank === b.rank && a.order < b.order);
}
