/**
 * One queue of the memory transport. Each message is in exactly one of four collections:
 *
 * | Collection  | Messages                                | Sorted by    |
 * | ----------- | --------------------------------------- | ------------ |
 * | `#ready`    | waiting to be received                  | `order`      |
 * | `#requeued` | requeued, and delivered before `#ready` | `order`      |
 * | `#delayed`  | waiting for their delay to elapse       | due time     |
 * | `#leased`   | received and not yet settled            | lease expiry |
 *
 * `#ready` is a FIFO list. The others are heaps, which keep the sort key in a message's `rank`.
 *
 * `order` is a sequence number. A message gets a new one whenever it enters `#ready` or `#delayed`,
 * and keeps it when requeued. Ready and requeued messages are thus delivered in ascending `order`.
 * A message that is put at the head joins `#requeued`, with a fraction that sorts before `#ready`.
 *
 * @module
 */

import type { Delivery, QueueSize } from "../kit/mod.ts";
import { Fifo } from "./fifo.ts";
import { Heap, type HeapItem } from "./heap.ts";

export interface StoredMessage extends HeapItem {
  body: Uint8Array;
  readonly headers: Readonly<Record<string, string>>;
  /** When the message was published, in Unix milliseconds. */
  readonly enqueuedAtMs: number;
  /** The attempt count, stored "beside" the body in case the body is unreadable. Contract: M4. */
  beside: number | undefined;
  /** The delivery that holds the lease, or undefined if the message is not leased. */
  leasedTo: Delivery | undefined;
}

type Content = Pick<StoredMessage, "body" | "headers" | "beside" | "enqueuedAtMs">;

/** A shallow copy of a stored message, which later changes to the queue do not affect. */
export type MessageView = Readonly<
  Pick<StoredMessage, "body" | "headers" | "enqueuedAtMs" | "rank" | "order">
>;

/** `drop` gives this body to a message in `#ready`, to remove it without moving the others. */
const TOMBSTONE: Uint8Array = /* @__PURE__ */ new Uint8Array(0);

/** A `receive` call that is waiting for a message. */
export interface Waiter {
  /** The time at which the receive wakes up by itself to check the queue again. */
  readonly untilMs: number;
  /** Makes the receive check the queue now. */
  wake(): void;
}

/**
 * A queue with delays and leases. It has no clock and sets no timers. Callers pass the monotonic
 * time of `Clock.elapsed`, and delays and leases expire lazily during those calls.
 */
export class MemoryQueue {
  readonly #ready: Fifo<StoredMessage> = new Fifo();
  readonly #requeued: Heap<StoredMessage> = new Heap();
  readonly #delayed: Heap<StoredMessage> = new Heap();
  readonly #leased: Heap<StoredMessage> = new Heap();
  readonly #waiters: Set<Waiter> = new Set();
  /** The number of open subscriptions, which `MemorySource` maintains. */
  subscribers = 0;
  #nextOrder: number;
  /** The number of tombstones in `#ready`. The first item of `#ready` is never a tombstone. */
  #tombstoneCount = 0;
  /** The `order` of the last message that `putAtHead` has overtaken, and how often it has. */
  #overtaking = { order: -1, count: 0 };

  constructor(firstOrder: number = 0) {
    this.#nextOrder = firstOrder;
  }

  /** True if the queue has no messages and no subscriptions. */
  get unused(): boolean {
    const messageCount = this.#requeued.size + this.#ready.size + this.#delayed.size +
      this.#leased.size;
    return this.subscribers === 0 && messageCount === 0;
  }

  /** The `order` that the next message will get. Every current message has a smaller one. */
  get nextOrder(): number {
    return this.#nextOrder;
  }

  /** Adds a new message at the tail of the queue, either now or after `delayMs`. */
  put(content: Content, nowMs: number, delayMs: number): void {
    this.#advanceTo(nowMs);
    this.#addAtTail(toStoredMessage(content), nowMs, delayMs);
  }

  /** Adds a new message ahead of those that have never been delivered. */
  putAtHead(content: Content, nowMs: number): void {
    this.#advanceTo(nowMs);
    const message = toStoredMessage(content);
    const overtaken = this.#ready.peek();
    if (overtaken === undefined) return this.#addAtTail(message, nowMs, 0);
    if (this.#overtaking.order !== overtaken.order) {
      this.#overtaking = { order: overtaken.order, count: 0 };
    }
    this.#overtaking.count++;
    message.order = overtaken.order - 1 / (this.#overtaking.count + 1);
    message.rank = message.order;
    this.#requeued.push(message);
    this.#wakeWaiters(-Infinity);
  }

  /**
   * Leases the next message until `leaseUntilMs`, and returns it. The caller must set `leasedTo`.
   *
   * @param orderLimit Only a message whose `order` is below this limit is taken.
   */
  reserve(nowMs: number, leaseUntilMs: number, orderLimit: number): StoredMessage | undefined {
    this.#advanceTo(nowMs);
    const collection = this.#requeued.size > 0 ? this.#requeued : this.#ready;
    const nextMessage = collection.peek();
    if (nextMessage === undefined || nextMessage.order >= orderLimit) return undefined;
    const message = collection === this.#ready ? this.#ready.shift()! : this.#requeued.pop()!;
    if (this.#tombstoneCount > 0) this.#purgeTombstones();
    message.rank = leaseUntilMs;
    this.#leased.push(message);
    return message;
  }

  /** Returns true if `delivery` still holds the lease. Expired leases are requeued first. */
  isLeasedTo(message: StoredMessage, delivery: Delivery, nowMs: number): boolean {
    this.#advanceTo(nowMs);
    return message.leasedTo === delivery;
  }

  extend(message: StoredMessage, leaseUntilMs: number): void {
    this.#leased.remove(message);
    message.rank = leaseUntilMs;
    this.#leased.push(message);
  }

  /** Removes a leased message from the queue. Compare `drop`, which removes a ready message. */
  remove(message: StoredMessage): void {
    this.#leased.remove(message);
    message.leasedTo = undefined;
  }

  /** Returns a leased message, unchanged, to its original position at the head of the queue. */
  requeue(message: StoredMessage): void {
    this.remove(message);
    message.rank = message.order;
    this.#requeued.push(message);
    this.#wakeWaiters(-Infinity);
  }

  /** Moves a leased message to the tail, now or after `delayMs`. Retries do this. Contract: M2. */
  putAgain(message: StoredMessage, nowMs: number, delayMs: number): void {
    this.remove(message);
    this.#addAtTail(message, nowMs, delayMs);
  }

  /** When the next delay or lease expires, or `Infinity` if there is none. */
  get nextChangeMs(): number {
    return Math.min(
      this.#delayed.peek()?.rank ?? Infinity,
      this.#leased.peek()?.rank ?? Infinity,
    );
  }

  /** Registers a waiter. It is woken once, if a message may become ready before its `untilMs`. */
  addWaiter(waiter: Waiter): void {
    this.#waiters.add(waiter);
  }

  deleteWaiter(waiter: Waiter): void {
    this.#waiters.delete(waiter);
  }

  size(nowMs: number): QueueSize {
    this.#advanceTo(nowMs);
    return {
      ready: this.#requeued.size + this.#ready.size - this.#tombstoneCount,
      delayed: this.#delayed.size,
      inFlight: this.#leased.size,
    };
  }

  /** Returns up to `max` ready or requeued messages after `afterOrder`, in delivery order. */
  ready(afterOrder: number, max: number): MessageView[] {
    const isAfterCursor = ({ order }: MessageView): boolean => order > afterOrder;
    const page = copyAndSortByRank(this.#requeued.values().filter(isAfterCursor)).slice(0, max);
    for (let index = this.#ready.binarySearch(isAfterCursor); page.length < max; index++) {
      const message = this.#ready.at(index);
      if (message === undefined) break;
      if (message.body !== TOMBSTONE) page.push({ ...message });
    }
    return page;
  }

  /** Returns the delayed or the leased messages, earliest expiry first. */
  notReady(state: "delayed" | "inFlight"): MessageView[] {
    return copyAndSortByRank((state === "delayed" ? this.#delayed : this.#leased).values());
  }

  /** Removes the ready or requeued message with this `order`. Returns false if there is none. */
  drop(order: number, nowMs: number): boolean {
    this.#advanceTo(nowMs);
    const candidate = this.#ready.at(this.#ready.binarySearch((message) => message.order >= order));
    if (candidate?.order === order && candidate.body !== TOMBSTONE) {
      candidate.body = TOMBSTONE;
      this.#tombstoneCount++;
      this.#purgeTombstones();
      return true;
    }
    const requeuedMessage = this.#requeued.values().find((message) => message.order === order);
    if (requeuedMessage !== undefined) this.#requeued.remove(requeuedMessage);
    return requeuedMessage !== undefined;
  }

  /** Removes the tombstones at the head of `#ready`, and all others if they are the majority. */
  #purgeTombstones(): void {
    for (; this.#ready.peek()?.body === TOMBSTONE; this.#tombstoneCount--) this.#ready.shift();
    if (2 * this.#tombstoneCount <= this.#ready.size) return;
    this.#ready.retain(({ body }) => body !== TOMBSTONE);
    this.#tombstoneCount = 0;
  }

  #addAtTail(message: StoredMessage, nowMs: number, delayMs: number): void {
    message.order = this.#nextOrder++;
    if (delayMs > 0) {
      message.rank = nowMs + delayMs;
      this.#delayed.push(message);
      this.#wakeWaiters(message.rank);
    } else {
      this.#ready.push(message);
      this.#wakeWaiters(-Infinity);
    }
  }

  /** Requeues messages whose lease has expired, and makes due delayed messages ready. */
  #advanceTo(nowMs: number): void {
    for (let due = this.#leased.peek(); due && due.rank <= nowMs; due = this.#leased.peek()) {
      this.requeue(due);
    }
    for (let due = this.#delayed.peek(); due && due.rank <= nowMs; due = this.#delayed.peek()) {
      this.#delayed.remove(due);
      this.#addAtTail(due, nowMs, 0);
    }
  }

  /**
   * Wakes every waiter that would sleep past `readyAtMs`, where `-Infinity` means that a message is
   * ready now. A new lease needs no wakeup for its expiry: the message woke all waiters when it
   * became ready, and each waiter reads `nextChangeMs` before it sleeps again.
   */
  #wakeWaiters(readyAtMs: number): void {
    for (const waiter of this.#waiters) {
      if (readyAtMs >= waiter.untilMs) continue;
      this.#waiters.delete(waiter);
      waiter.wake();
    }
  }
}

function toStoredMessage({ body, headers, beside, enqueuedAtMs }: Content): StoredMessage {
  return {
    body,
    headers,
    beside,
    enqueuedAtMs,
    leasedTo: undefined,
    // Placeholders. Each is set when the message enters a collection that uses it.
    rank: 0,
    order: 0,
    heapIndex: -1,
  };
}

function copyAndSortByRank(messages: readonly StoredMessage[]): MessageView[] {
  return messages.map((message) => ({ ...message })).sort((left, right) =>
    left.rank - right.rank || left.order - right.order
  );
}
