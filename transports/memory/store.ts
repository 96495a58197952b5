/**
 * Holds the memory transport's queues by name, so that several transports can share them.
 * @module
 */

import { MemoryQueue } from "./queue.ts";

/**
 * Holds the queues of one or more memory transports. By default each transport creates its own
 * store. Transports that share a store publish to and consume from the same queues.
 *
 * @example A producer and a worker in one process
 * ```ts
 * import { BabelQueue, memory, MemoryStore } from "@bq/core";
 * import assert from "node:assert/strict";
 *
 * const store = new MemoryStore();
 * const producer = new BabelQueue(memory({ store }));
 * const worker = new BabelQueue(memory({ store }));
 *
 * const seen: unknown[] = [];
 * worker.handle("urn:babel:orders:created", (data) => {
 *   seen.push(data);
 * });
 * await producer.publish("urn:babel:orders:created", { order_id: 1042 });
 * await worker.consume({ waitMs: 0 });
 * await producer.close();
 * await worker.close();
 * assert.deepEqual(seen, [{ order_id: 1042 }]);
 * ```
 */
export class MemoryStore {
  readonly #queues: Map<string, MemoryQueue> = new Map();
  /**
   * The sequence number (`order`) at which a new queue starts. A message's `order` is its id in
   * `peek` and `remove`, so a queue that is deleted and created again must not reuse old numbers.
   */
  #firstOrderForNewQueues = 0;
  /**
   * The companion (an auxiliary store, for instance for timers) that is shared by all clients of
   * this store that set `companion: true`. It is created on first use.
   *
   * @internal
   */
  companion: object | undefined;

  /**
   * Returns the names of the queues that have a message or a subscription.
   *
   * @internal
   */
  names(): string[] {
    return [...this.#queues].filter(([, queue]) => !queue.unused).map(([name]) => name);
  }

  /**
   * Returns the named queue if it exists, without creating it.
   *
   * @internal
   */
  find(name: string): MemoryQueue | undefined {
    return this.#queues.get(name);
  }

  /**
   * Returns the named queue, creating it on first use.
   *
   * @internal
   */
  queue(name: string): MemoryQueue {
    let queue = this.#queues.get(name);
    if (queue === undefined) {
      queue = new MemoryQueue(this.#firstOrderForNewQueues);
      this.#queues.set(name, queue);
    }
    return queue;
  }

  /**
   * Deletes the named queue if it is empty and has no subscription, so that queues with single-use
   * names do not accumulate.
   *
   * @internal
   */
  tidy(name: string): void {
    const queue = this.#queues.get(name);
    if (!queue?.unused) return;
    this.#firstOrderForNewQueues = Math.max(this.#firstOrderForNewQueues, queue.nextOrder);
    this.#queues.delete(name);
  }
}
