/**
 * The consuming side of the memory transport: receives from one queue and settles its deliveries.
 * `defineTransport` wraps this _source_ in a `Subscription`, and gives it a _book_, which tracks
 * the unsettled deliveries and signals when receiving stops. A _snapshot_ subscription delivers
 * only the messages that were ready when it began.
 *
 * @module
 */

import {
  type Book,
  type BookEntry,
  type Clock,
  type Delivery,
  type EventLoopYield,
  raceAbort,
  recordHeaders,
  type RetryDelay,
  type SettleResult,
  type Source,
  type SourceSettlement,
} from "../kit/mod.ts";
import type { MemoryQueue, StoredMessage, Waiter } from "./queue.ts";
import type { MemoryStore } from "./store.ts";

/** The state of an open memory transport, which takes the place of a broker connection. */
export interface MemoryConnection {
  readonly store: MemoryStore;
  readonly leaseMs: number;
  /** How the broker imitated with the `like` option delays retries. Undefined without `like`. */
  readonly retryDelay: RetryDelay | undefined;
  readonly clock: Clock;
  /** Yields to the event loop now and then, because calls without I/O would starve timers. */
  readonly eventLoop: EventLoopYield;
}

export class MemorySource implements Source<StoredMessage> {
  /**
   * For a snapshot, the number of messages that were ready when it began. Without this limit,
   * requeued messages could be delivered forever.
   */
  readonly maxDeliveries: number | undefined;
  readonly #connection: MemoryConnection;
  readonly #book: Book<StoredMessage>;
  readonly #queue: MemoryQueue;
  /** Only messages with a lower sequence number are delivered. `Infinity` without a snapshot. */
  readonly #snapshotOrderLimit: number;

  constructor(connection: MemoryConnection, book: Book<StoredMessage>) {
    const { snapshot } = book.options;
    this.#connection = connection;
    this.#book = book;
    this.#queue = connection.store.queue(book.queue);
    this.#queue.subscribers++;
    this.maxDeliveries = snapshot ? this.#queue.size(connection.clock.elapsed()).ready : undefined;
    this.#snapshotOrderLimit = snapshot ? this.#queue.nextOrder : Infinity;
  }

  async receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const { clock, eventLoop } = this.#connection;
    let nowMs = clock.elapsed();
    const deadlineMs = nowMs + waitMs;
    const nextEventLoopTurn = eventLoop.ifOverdue(nowMs);
    if (nextEventLoopTurn !== undefined) {
      await raceAbort(nextEventLoopTurn, this.#book.stopped, () => {});
      nowMs = clock.elapsed();
    }
    while (!this.#book.stopped.aborted) {
      const deliveries = this.#leaseMessages(max, nowMs);
      // A snapshot never waits, because new messages cannot be part of it.
      if (deliveries.length > 0 || nowMs >= deadlineMs || this.#snapshotOrderLimit < Infinity) {
        return deliveries;
      }
      await this.#waitForMessage(Math.min(deadlineMs, this.#queue.nextChangeMs), nowMs);
      nowMs = clock.elapsed();
    }
    return [];
  }

  /**
   * Settles synchronously. Writing a retry or a dead letter is therefore atomic with removing the
   * original, and a receive in the same tick sees the result.
   */
  settle(
    { handle: message }: BookEntry<StoredMessage>,
    settlement: SourceSettlement,
  ): SettleResult {
    const { store, clock } = this.#connection;
    const queue = this.#queue;
    switch (settlement.kind) {
      case "ack":
        queue.remove(message);
        break;
      case "retry":
        message.body = settlement.body;
        // The count is also stored outside the body, in case the body is unreadable.
        message.beside = settlement.attempts;
        queue.putAgain(message, clock.elapsed(), this.#effectiveDelayMs(settlement));
        break;
      case "release":
        queue.putAgain(message, clock.elapsed(), this.#effectiveDelayMs(settlement));
        break;
      case "return":
        queue.requeue(message);
        break;
      case "deadLetter": {
        const deadLetterHeaders = recordHeaders(message.headers);
        const deadLetter = {
          body: settlement.record,
          headers: deadLetterHeaders,
          beside: undefined,
          enqueuedAtMs: clock.now(),
        };
        store.queue(settlement.queue).put(deadLetter, clock.elapsed(), 0);
        queue.remove(message);
      }
    }
    return "settled";
  }

  /** Returns the delay that the imitated broker would apply, or else the requested delay. */
  #effectiveDelayMs(
    { delayMs, attempts = 1 }: { readonly delayMs: number; readonly attempts?: number },
  ): number {
    const retryDelay = this.#connection.retryDelay;
    if (retryDelay === undefined || retryDelay.kind === "local") return delayMs;
    // `waitsMs` gives the broker's real delay. With Kafka's tiers it depends on the attempt count.
    return retryDelay.waitsMs?.(retryDelay.kind === "tiers" ? attempts : delayMs) ?? delayMs;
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

  #leaseMessages(max: number, nowMs: number): Delivery[] {
    const deliveries: Delivery[] = [];
    const { clock, leaseMs } = this.#connection;
    const leaseUntilMs = clock.now() + leaseMs;
    while (deliveries.length < max) {
      const message = this.#queue.reserve(nowMs, nowMs + leaseMs, this.#snapshotOrderLimit);
      if (message === undefined) break;
      const { body, headers, beside } = message;
      const counting = beside === undefined ? {} : { beside };
      message.leasedTo = { queue: this.#book.queue, body, headers, counting, leaseUntilMs };
      deliveries.push(this.#book.enter(message.leasedTo, message));
    }
    return deliveries;
  }

  /** Sleeps until `untilMs`, until a message may be available, or until receiving stops. */
  async #waitForMessage(untilMs: number, nowMs: number): Promise<void> {
    const { stopped } = this.#book;
    const wakeController = new AbortController();
    const wake = (): void => wakeController.abort();
    const waiter: Waiter = { untilMs, wake };
    this.#queue.addWaiter(waiter);
    stopped.addEventListener("abort", wake, { once: true });
    try {
      await this.#connection.clock.sleep(untilMs - nowMs, wakeController.signal);
    } finally {
      this.#queue.deleteWaiter(waiter);
      stopped.removeEventListener("abort", wake);
    }
  }
}
