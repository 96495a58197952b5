/**
 * One queue in memory: waiting, delayed and leased messages.
 * @module
 */

import type { Delivery, QueueSize } from "../kit/mod.ts";
import { Fifo } from "./fifo.ts";
import { Heap, type HeapItem } from "./heap.ts";

/** One message of a queue. It stands in exactly one of the queue's collections. */
export interface StoredMessage extends HeapItem {
  /** The body. */
  body: Uint8Array;
  /** Foreign headers. */
  readonly headers: Readonly<Record<string, string>>;
  /** Time of its publish, in Unix milliseconds. */
  readonly enqueuedAtMs: number;
  /** Deliveries counted so far, for a body that cannot be read. Contract: M4. */
  beside: number | undefined;
  /** The delivery that has the lease. */
  leasedTo: Delivery | undefined;
}

/** A message as it was at one moment. */
export type Seen = Readonly<
  Pick<StoredMessage, "body" | "headers" | "enqueuedAtMs" | "rank" | "order">
>;

/** The body of a dropped message. The message keeps its slot for a while, so that a drop moves no others. */
const DROPPED: Uint8Array = /* @__PURE__ */ new Uint8Array(0);

/** A receive that waits. */
export interface Waiter {
  /** Time of its next look without a wake. */
  readonly untilMs: number;
  /** Makes it look now. */
  wake(): void;
}

/**
 * One queue: waiting, delayed and leased messages. It has no clock: every call passes the time, in
 * elapsed milliseconds, which nothing sets back.
 */
export class MemoryQueue {
  readonly #ready: Fifo<StoredMessage> = new Fifo();
  /** Requeued: ahead of everything that waits, in the order of publishing. */
  readonly #returned: Heap<StoredMessage> = new Heap();
  readonly #delayed: Heap<StoredMessage> = new Heap();
  readonly #leased: Heap<StoredMessage> = new Heap();
  readonly #waiters: Set<Waiter> = new Set();
  /** Number of subscriptions. */
  subscribers = 0;
  #nextOrder: number;
  /** Number of dropped messages in `#ready`. Its first one is never dropped. */
  #dropped = 0;

  /** @param firstOrder The order of its first message. */
  constructor(firstOrder: number = 0) {
    this.#nextOrder = firstOrder;
  }

  /** True when there is neither a message nor a subscription. */
  get unused(): boolean {
    const messages = this.#returned.size + this.#ready.size + this.#delayed.size +
      this.#leased.size;
    return this.subscribers === 0 && messages === 0;
  }

  /** The order that the next message gets; everything that waits now has a smaller one. */
  get nextOrder(): number {
    return this.#nextOrder;
  }

  /**
   * Puts a new message at the tail, or aside until its time.
   *
   * @param content The body, its headers, and a count of deliveries.
   * @param delayMs Wait before it can be received.
   */
  put(
    content: Pick<StoredMessage, "body" | "headers" | "beside" | "enqueuedAtMs">,
    nowMs: number,
    delayMs: number,
  ): void {
    this.#advance(nowMs);
    const { body, headers, beside, enqueuedAtMs } = content;
    this.#append(
      {
        body,
        headers,
        beside,
        enqueuedAtMs,
        leasedTo: undefined,
        rank: 0,
        order: 0,
        heapIndex: -1,
      },
      nowMs,
      delayMs,
    );
  }

  /**
   * Takes the first waiting message under a lease; its `leasedTo` has yet to be set.
   *
   * @param before Only a message with a smaller order.
   */
  reserve(nowMs: number, untilMs: number, before: number): StoredMessage | undefined {
    this.#advance(nowMs);
    const from = this.#returned.size > 0 ? this.#returned : this.#ready;
    const first = from.peek();
    if (first === undefined || first.order >= before) return undefined;
    const message = from === this.#ready ? this.#ready.shift()! : this.#returned.pop()!;
    if (this.#dropped > 0) this.#sweep();
    message.rank = untilMs;
    this.#leased.push(message);
    return message;
  }

  /** Returns true while the delivery has the lease of the message. */
  isLeasedTo(message: StoredMessage, delivery: Delivery, nowMs: number): boolean {
    this.#advance(nowMs);
    return message.leasedTo === delivery;
  }

  /** Moves the lease of an active message. */
  extend(message: StoredMessage, untilMs: number): void {
    this.#leased.remove(message);
    message.rank = untilMs;
    this.#leased.push(message);
  }

  /** Ends an active message. */
  remove(message: StoredMessage): void {
    this.#leased.remove(message);
    message.leasedTo = undefined;
  }

  /** Requeues an active message at the head, unchanged. */
  requeue(message: StoredMessage): void {
    this.remove(message);
    message.rank = message.order;
    this.#returned.push(message);
    this.#changed(-Infinity);
  }

  /** Puts an active message at the tail again, or aside until its time. Contract: M2. */
  putAgain(message: StoredMessage, nowMs: number, delayMs: number): void {
    this.remove(message);
    this.#append(message, nowMs, delayMs);
  }

  /** Time at which the next delay or lease ends; Infinity when there is none. */
  get nextChangeMs(): number {
    return Math.min(
      this.#delayed.peek()?.rank ?? Infinity,
      this.#leased.peek()?.rank ?? Infinity,
    );
  }

  /** Wakes the waiter once, as soon as there may be a message before its own time. */
  addWaiter(waiter: Waiter): void {
    this.#waiters.add(waiter);
  }

  /** Forgets the waiter. */
  deleteWaiter(waiter: Waiter): void {
    this.#waiters.delete(waiter);
  }

  /** Counts the queue. */
  size(nowMs: number): QueueSize {
    this.#advance(nowMs);
    return {
      ready: this.#returned.size + this.#ready.size - this.#dropped,
      delayed: this.#delayed.size,
      inFlight: this.#leased.size,
    };
  }

  /** Up to `max` ready messages behind an order. Their order of delivery is that of `order`. */
  ready(afterOrder: number, max: number): Seen[] {
    const isLater = ({ order }: Seen): boolean => order > afterOrder;
    const page = sorted(this.#returned.values().filter(isLater)).slice(0, max);
    for (let at = this.#ready.firstIndex(isLater); page.length < max; at++) {
      const message = this.#ready.at(at);
      if (message === undefined) break;
      if (message.body !== DROPPED) page.push({ ...message });
    }
    return page;
  }

  /** The delayed or the leased messages, the next to end first. */
  notReady(state: "delayed" | "inFlight"): Seen[] {
    return sorted((state === "delayed" ? this.#delayed : this.#leased).values());
  }

  /** Removes the ready message with an order; false when there is none. */
  drop(order: number, nowMs: number): boolean {
    this.#advance(nowMs);
    const waiting = this.#ready.at(this.#ready.firstIndex((message) => message.order >= order));
    if (waiting?.order === order && waiting.body !== DROPPED) {
      waiting.body = DROPPED;
      this.#dropped++;
      this.#sweep();
      return true;
    }
    const returned = this.#returned.values().find((message) => message.order === order);
    if (returned !== undefined) this.#returned.remove(returned);
    return returned !== undefined;
  }

  /** Frees the slots of dropped messages: those at the head, and all when they are the majority. */
  #sweep(): void {
    for (; this.#ready.peek()?.body === DROPPED; this.#dropped--) this.#ready.shift();
    if (2 * this.#dropped <= this.#ready.size) return;
    this.#ready.keep(({ body }) => body !== DROPPED);
    this.#dropped = 0;
  }

  #append(message: StoredMessage, nowMs: number, delayMs: number): void {
    message.order = this.#nextOrder++;
    if (delayMs > 0) {
      message.rank = nowMs + delayMs;
      this.#delayed.push(message);
      this.#changed(message.rank);
    } else {
      this.#ready.push(message);
      this.#changed(-Infinity);
    }
  }

  /** Lets leases end and delays pass. */
  #advance(nowMs: number): void {
    for (let due = this.#leased.peek(); due && due.rank <= nowMs; due = this.#leased.peek()) {
      this.requeue(due);
    }
    for (let due = this.#delayed.peek(); due && due.rank <= nowMs; due = this.#delayed.peek()) {
      this.#delayed.remove(due);
      this.#append(due, nowMs, 0);
    }
  }

  /**
   * Wakes each receive that would wait beyond a message's due time. A new lease needs no wake: its
   * message has woken all receives, and they check the leases before they wait again.
   */
  #changed(atMs: number): void {
    for (const waiter of this.#waiters) {
      if (atMs >= waiter.untilMs) continue;
      this.#waiters.delete(waiter);
      waiter.wake();
    }
  }
}

function sorted(messages: readonly StoredMessage[]): Seen[] {
  return messages.map((message) => ({ ...message })).sort((left, right) =>
    left.rank - right.rank || left.order - right.order
  );
}
