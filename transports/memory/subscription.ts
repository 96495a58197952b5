/**
 * Receives from one queue in memory and settles its deliveries.
 * @module
 */

import {
  BabelQueueError,
  type Delivery,
  type EventLoopYield,
  recordHeaders,
  settleEach,
  type SettleEntry,
  type Settlement,
  type SettleResult,
  type SubscribeOptions,
  type Subscription,
  type TransportContext,
} from "../kit/mod.ts";
import type { MemoryQueue, StoredMessage, Waiter } from "./queue.ts";
import type { MemoryStore } from "./store.ts";

/** Input of a subscription. */
export interface SubscriptionSetup {
  /** The store of the queues. */
  readonly store: MemoryStore;
  /** Name of the queue. */
  readonly name: string;
  /** Lease of a delivery, in milliseconds. */
  readonly leaseMs: number;
  /** Time. */
  readonly context: TransportContext;
  /** Shared by all calls of the transport. */
  readonly eventLoopYield: EventLoopYield;
  /** Options of `subscribe`. */
  readonly options: SubscribeOptions;
  /** Called when the subscription has ended. */
  onClose(subscription: MemorySubscription): void;
}

/** Receives from and settles with one queue of a store. */
export class MemorySubscription implements Subscription {
  /** One: a receive that finds messages answers at once, a second one could only wait beside it. */
  readonly maxConcurrentReceives: number = 1;
  readonly #setup: SubscriptionSetup;
  readonly #queue: MemoryQueue;
  readonly #active: WeakMap<Delivery, StoredMessage> = new WeakMap();
  readonly #waiting: Set<Waiter> = new Set();
  /** Orders below this are in the snapshot. */
  readonly #before: number;
  /** Deliveries left of a snapshot: a message given back must not make it endless. */
  #left: number;
  #closed = false;

  /** @param setup What it works with. */
  constructor(setup: SubscriptionSetup) {
    this.#setup = setup;
    this.#queue = setup.store.queue(setup.name);
    this.#queue.subscribers++;
    const nowMs = setup.context.clock.elapsed();
    const snapshot = setup.options.snapshot ?? false;
    this.#left = snapshot ? this.#queue.size(nowMs).ready : Infinity;
    this.#before = snapshot ? this.#queue.nextOrder : Infinity;
  }

  async receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    this.#assertOpen("receive");
    const { clock } = this.#setup.context;
    const endMs = clock.elapsed() + waitMs;
    const turn = this.#setup.eventLoopYield.ifOverdue();
    if (turn !== undefined) await turn;
    while (!this.#closed && !this.#setup.options.receiving.aborted) {
      const nowMs = clock.elapsed();
      const taken = this.#take(max, nowMs);
      if (taken.length > 0 || nowMs >= endMs || this.#before < Infinity) return taken;
      await this.#wait(Math.min(endMs, this.#queue.nextChangeMs), nowMs);
    }
    return [];
  }

  settle(batch: readonly SettleEntry[]): readonly Promise<SettleResult>[] {
    return settleEach(batch, (delivery, settlement) => this.#settle(delivery, settlement));
  }

  // The whole effect happens before the first await: a record or a retry copy and the end of the
  // delivery are one step, and a receive issued in the same tick already sees it.
  // deno-lint-ignore require-await
  async #settle(delivery: Delivery, settlement: Settlement): Promise<SettleResult> {
    this.#assertOpen("settle");
    const nowMs = this.#setup.context.clock.elapsed();
    const message = this.#messageOf(delivery, nowMs);
    if (message === undefined) return "expired";
    const queue = this.#queue;
    switch (settlement.kind) {
      case "ack":
        queue.remove(message);
        break;
      case "retry":
        message.body = settlement.body;
        message.beside = settlement.attempts;
        queue.putAgain(message, nowMs, settlement.delayMs);
        break;
      case "release":
        queue.putAgain(message, nowMs, settlement.delayMs);
        break;
      case "return":
        queue.giveBack(message);
        break;
      case "leave":
        break;
      case "deadLetter":
        this.#setup.store.queue(settlement.queue).put(
          {
            body: settlement.record,
            headers: recordHeaders(message.headers),
            beside: undefined,
            enqueuedAtMs: this.#setup.context.clock.now(),
          },
          nowMs,
          0,
        );
        queue.remove(message);
        break;
      case "deadLetterNatively":
        throw new BabelQueueError(
          "unsupported",
          `Cannot dead-letter a message of '${delivery.queue}' natively: memory has no dead-letter place of its own`,
        );
    }
    return "settled";
  }

  // deno-lint-ignore require-await
  async extend(delivery: Delivery): Promise<number | null> {
    this.#assertOpen("extend");
    const { context: { clock }, leaseMs } = this.#setup;
    const nowMs = clock.elapsed();
    const message = this.#messageOf(delivery, nowMs);
    if (message === undefined) return null;
    this.#queue.extend(message, nowMs + leaseMs);
    return clock.now() + leaseMs;
  }

  // deno-lint-ignore require-await
  async close(): Promise<void> {
    if (this.#closed) return;
    this.#closed = true;
    for (const waiter of this.#waiting) waiter.wake();
    // These can no longer be settled: another worker gets them now, not when the lease ends.
    for (const message of this.#queue.activeOf(this)) this.#queue.giveBack(message);
    this.#queue.subscribers--;
    this.#setup.store.tidy(this.#setup.name);
    this.#setup.onClose(this);
  }

  #take(max: number, nowMs: number): Delivery[] {
    const taken: Delivery[] = [];
    const { context: { clock }, leaseMs } = this.#setup;
    const leaseUntilMs = clock.now() + leaseMs;
    while (taken.length < max && this.#left > 0) {
      const message = this.#queue.reserve(nowMs, nowMs + leaseMs, this.#before);
      if (message === undefined) break;
      const { body, headers, beside } = message;
      const counting = beside === undefined ? {} : { beside };
      const delivery = { queue: this.#setup.name, body, headers, counting, leaseUntilMs };
      message.leasedTo = delivery;
      message.owner = this;
      this.#active.set(delivery, message);
      this.#left -= 1;
      taken.push(delivery);
    }
    return taken;
  }

  #messageOf(delivery: Delivery, nowMs: number): StoredMessage | undefined {
    const message = this.#active.get(delivery);
    return message && this.#queue.isLeasedTo(message, delivery, nowMs) ? message : undefined;
  }

  /** Waits until then, or until there may be a message, or until work ends. */
  async #wait(untilMs: number, nowMs: number): Promise<void> {
    const { receiving } = this.#setup.options;
    const woken = new AbortController();
    const wake = (): void => woken.abort();
    const waiter: Waiter = { untilMs, wake };
    this.#queue.addWaiter(waiter);
    this.#waiting.add(waiter);
    receiving.addEventListener("abort", wake, { once: true });
    try {
      await this.#setup.context.clock.sleep(untilMs - nowMs, woken.signal);
    } finally {
      this.#queue.deleteWaiter(waiter);
      this.#waiting.delete(waiter);
      receiving.removeEventListener("abort", wake);
    }
  }

  #assertOpen(verb: string): void {
    if (!this.#closed) return;
    throw new BabelQueueError(
      "closed",
      `Cannot ${verb} on '${this.#setup.name}': the subscription is closed`,
    );
  }
}
