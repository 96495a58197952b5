/**
 * Receives from one queue in memory and settles its deliveries.
 * @module
 */

import {
  type Book,
  type BookEntry,
  type Clock,
  type Delivery,
  type EventLoopYield,
  firstOf,
  recordHeaders,
  type RetryDelay,
  type SettleResult,
  type Source,
  type SourceSettlement,
} from "../kit/mod.ts";
import type { MemoryQueue, StoredMessage, Waiter } from "./queue.ts";
import type { MemoryStore } from "./store.ts";

/** The parts of an open memory transport. */
export interface MemoryConnection {
  readonly store: MemoryStore;
  /** Lease of a delivery, in milliseconds. */
  readonly leaseMs: number;
  /** The delays of the transport that is imitated. */
  readonly retryDelay: RetryDelay | undefined;
  readonly clock: Clock;
  /** Shared by all calls of the transport. */
  readonly eventLoop: EventLoopYield;
}

/** Receives from and settles with one queue of a store. */
export class MemorySource implements Source<StoredMessage> {
  /** A message that is requeued must not make a snapshot endless. */
  readonly maxDeliveries: number | undefined;
  readonly #connection: MemoryConnection;
  readonly #book: Book<StoredMessage>;
  readonly #queue: MemoryQueue;
  /** Orders below this are in the snapshot. */
  readonly #before: number;

  constructor(connection: MemoryConnection, book: Book<StoredMessage>) {
    const { snapshot } = book.options;
    this.#connection = connection;
    this.#book = book;
    this.#queue = connection.store.queue(book.queue);
    this.#queue.subscribers++;
    this.maxDeliveries = snapshot ? this.#queue.size(connection.clock.elapsed()).ready : undefined;
    this.#before = snapshot ? this.#queue.nextOrder : Infinity;
  }

  async receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const { clock, eventLoop } = this.#connection;
    let nowMs = clock.elapsed();
    const endMs = nowMs + waitMs;
    const turn = eventLoop.ifOverdue(nowMs);
    if (turn !== undefined) {
      await firstOf(turn, this.#book.stopped, () => {});
      nowMs = clock.elapsed();
    }
    while (!this.#book.stopped.aborted) {
      const taken = this.#take(max, nowMs);
      if (taken.length > 0 || nowMs >= endMs || this.#before < Infinity) return taken;
      await this.#wait(Math.min(endMs, this.#queue.nextChangeMs), nowMs);
      nowMs = clock.elapsed();
    }
    return [];
  }

  /** A record or a retry copy and the end of the delivery are one step. A receive in the same tick sees it. */
  settle({ handle: message }: BookEntry<StoredMessage>, how: SourceSettlement): SettleResult {
    const { store, clock } = this.#connection;
    const queue = this.#queue;
    switch (how.kind) {
      case "ack":
        queue.remove(message);
        break;
      case "retry":
        message.body = how.body;
        message.beside = how.attempts;
        queue.putAgain(message, clock.elapsed(), this.#waitOf(how));
        break;
      case "release":
        queue.putAgain(message, clock.elapsed(), this.#waitOf(how));
        break;
      case "return":
        queue.requeue(message);
        break;
      case "deadLetter": {
        const headers = recordHeaders(message.headers);
        const record = { body: how.record, headers, beside: undefined, enqueuedAtMs: clock.now() };
        store.queue(how.queue).put(record, clock.elapsed(), 0);
        queue.remove(message);
      }
    }
    return "settled";
  }

  #waitOf(
    { delayMs, attempts = 1 }: { readonly delayMs: number; readonly attempts?: number },
  ): number {
    const by = this.#connection.retryDelay;
    if (by === undefined || by.kind === "local") return delayMs;
    return by.waitsMs?.(by.kind === "tiers" ? attempts : delayMs) ?? delayMs;
  }

  giveBack(message: StoredMessage): void {
    this.#queue.requeue(message);
  }

  extend(message: StoredMessage): number {
    const { clock, leaseMs } = this.#connection;
    this.#queue.extend(message, clock.elapsed() + leaseMs);
    return clock.now() + leaseMs;
  }

  isExpired({ delivery, handle }: BookEntry<StoredMessage>): boolean {
    return !this.#queue.isLeasedTo(handle, delivery, this.#connection.clock.elapsed());
  }

  close(): void {
    this.#queue.subscribers--;
    this.#connection.store.tidy(this.#book.queue);
  }

  #take(max: number, nowMs: number): Delivery[] {
    const taken: Delivery[] = [];
    const { clock, leaseMs } = this.#connection;
    const leaseUntilMs = clock.now() + leaseMs;
    while (taken.length < max) {
      const message = this.#queue.reserve(nowMs, nowMs + leaseMs, this.#before);
      if (message === undefined) break;
      const { body, headers, beside } = message;
      const counting = beside === undefined ? {} : { beside };
      message.leasedTo = { queue: this.#book.queue, body, headers, counting, leaseUntilMs };
      taken.push(this.#book.enter(message.leasedTo, message));
    }
    return taken;
  }

  /** Waits until then, or until there may be a message, or until receiving ends. */
  async #wait(untilMs: number, nowMs: number): Promise<void> {
    const { stopped } = this.#book;
    const woken = new AbortController();
    const wake = (): void => woken.abort();
    const waiter: Waiter = { untilMs, wake };
    this.#queue.addWaiter(waiter);
    stopped.addEventListener("abort", wake, { once: true });
    try {
      await this.#connection.clock.sleep(untilMs - nowMs, woken.signal);
    } finally {
      this.#queue.deleteWaiter(waiter);
      stopped.removeEventListener("abort", wake);
    }
  }
}
