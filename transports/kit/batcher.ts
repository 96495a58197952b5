/**
 * Collects items that are added in the same tick into batches, and limits how many batches are in
 * flight. `PublishWindow` uses it for publishes, and the Kafka transport also for commits.
 *
 * @module
 */

/** Limits on the batches for one queue. `maxOpen` and `maxOpenBytes` limit those in flight. */
export interface BatchLimits {
  /** Maximum number of items in a batch. */
  readonly maxItems: number;
  /** Maximum number of batches in flight. */
  readonly maxOpen: number;
  /** Maximum size of a batch, in bytes. A larger item is sent in its own batch. */
  readonly maxBytes?: number;
  /** No further batch is sent while the batches in flight total at least this many bytes. */
  readonly maxOpenBytes?: number;
}

/**
 * Options of a {@linkcode Batcher}.
 *
 * @internal Exported for the packages of this library.
 */
export interface BatcherOptions<Item> extends BatchLimits {
  /** Returns an item's size in bytes. Without this method, items count as 0 bytes. */
  bytesOf?(item: Item): number;
  /** Sends one batch, which counts as in flight until the promise resolves. It must not reject. */
  send(batch: Item[]): Promise<void>;
  /** Called when no batch is in flight and no item is waiting. */
  onIdle(): void;
}

/**
 * Sends items in batches, in the order in which they were added.
 *
 * @internal Exported for the packages of this library.
 */
export class Batcher<Item> {
  readonly #options: BatcherOptions<Item>;
  /** A `Set` keeps the items in order, and lets `withdraw` remove any of them cheaply. */
  readonly #unsentItems: Set<Item> = new Set();
  #isFlushScheduled = false;
  #batchesInFlight = 0;
  #bytesInFlight = 0;

  /** Creates an empty batcher. */
  constructor(options: BatcherOptions<Item>) {
    this.#options = options;
  }

  /** Adds an item. It is sent in a microtask, or later if the limits do not allow that yet. */
  add(item: Item): void {
    this.#unsentItems.add(item);
    if (this.#isFlushScheduled) return;
    this.#isFlushScheduled = true;
    void Promise.resolve().then(() => {
      this.#isFlushScheduled = false;
      this.flush();
    });
  }

  /** Removes an item, unless it has already been sent. */
  withdraw(item: Item): void {
    this.#unsentItems.delete(item);
  }

  /** Sends the waiting items now, as far as the limits allow. */
  flush(): void {
    const { maxItems, maxOpen, maxBytes = Infinity, maxOpenBytes = Infinity } = this.#options;
    const { bytesOf, send, onIdle } = this.#options;
    while (
      this.#unsentItems.size > 0 && this.#batchesInFlight < maxOpen &&
      this.#bytesInFlight < maxOpenBytes
    ) {
      const batch: Item[] = [];
      let batchBytes = 0;
      for (const item of this.#unsentItems) {
        const itemBytes = bytesOf?.(item) ?? 0;
        if (batch.length > 0 && batchBytes + itemBytes > maxBytes) break;
        batchBytes += itemBytes;
        this.#unsentItems.delete(item);
        batch.push(item);
        if (batch.length === maxItems) break;
      }
      this.#batchesInFlight++;
      this.#bytesInFlight += batchBytes;
      void send(batch).then(() => {
        this.#batchesInFlight--;
        this.#bytesInFlight -= batchBytes;
        this.flush();
      });
    }
    if (this.#batchesInFlight === 0 && !this.#isFlushScheduled) onIdle();
  }
}
