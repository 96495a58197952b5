/**
 * The simulated broker, which keeps queues, leases and delays in virtual time. It works correctly
 * and outlives every process. Its callers, such as `receive.ts`, inject the faults.
 *
 * @module
 */

import type { Delivery } from "../../transports/kit/transport.ts";
import type { Log } from "./log.ts";
import { incrementAttempts, type Message } from "./message.ts";
import type { BrokerPlan } from "./plan.ts";
import type { Entry, Time } from "./time.ts";

/** A subscription that takes messages from the broker. */
export interface Owner {
  /** Called when a delivery's lease expires before the delivery is settled. */
  leaseEnds(delivery: Delivery): void;
}

/** A message in the broker. A republished copy is a new `Stored` with the same `message`. */
export interface Stored {
  readonly message: Message;
  readonly queue: string;
  readonly headers: Readonly<Record<string, string>>;
  /** True if its broker metadata (not its body) has a schema version that the library rejects. */
  readonly gated: boolean;
  body: Uint8Array;
  /** The delivery count. Only some brokers report it to the worker. */
  deliveryCount: number;
  /** How often it was requeued because its lease expired or its connection closed. */
  crashes: number;
  /** Its sort key in the queue. The lowest is delivered first. */
  place: number;
  /** The attempt count in a retry's header, which overrides the body's (`Counting.replaces`). */
  header: number | undefined;
  /** The attempt count kept outside the body, for when the body has none (`Counting.beside`). */
  beside: number | undefined;
  /** The attempt count as of the last delivery or retry. `rules.ts` checks that it never falls. */
  counted: number;
  /** `taken` means delivered but not yet settled. `gone` means that it is not in the broker. */
  state: "ready" | "delayed" | "taken" | "gone";
  /** The subscription and the delivery that hold the message. Null unless the state is `taken`. */
  owner: Owner | null;
  leasedTo: Delivery | null;
  /** Fires when the lease expires (in the state `taken`) or the delay is over (`delayed`). */
  timer: Entry | null;
}

/** Faults may duplicate one message at most this many times. More would only add noise. */
export const MAX_TWINS = 3;

/** Creates a message to pass to `Broker.put`. Until then, its state is `gone`. */
export function createStored(
  message: Message,
  queue: string,
  body: Uint8Array,
  fields: Partial<Pick<Stored, "headers" | "gated" | "header" | "beside" | "counted">> = {},
): Stored {
  return {
    message,
    queue,
    body,
    headers: fields.headers ?? NO_HEADERS,
    gated: fields.gated ?? false,
    deliveryCount: 0,
    crashes: 0,
    place: 0,
    header: fields.header,
    beside: fields.beside,
    counted: fields.counted ?? 0,
    state: "gone",
    owner: null,
    leasedTo: null,
    timer: null,
  };
}

const NO_HEADERS: Readonly<Record<string, string>> = Object.freeze(Object.create(null));

/** The name of the broker's built-in dead-letter queue. */
export const NATIVE_DLQ = "native dead letters";

/** The queues that all simulated processes share. */
export class Broker {
  readonly plan: BrokerPlan;
  readonly #time: Time;
  readonly #log: Log;
  readonly #readyByQueue: Map<string, Stored[]> = new Map();
  readonly #items: Set<Stored> = new Set();
  readonly #readyListeners: Set<() => void> = new Set();
  #lastSortKey = 0;

  constructor(plan: BrokerPlan, time: Time, log: Log) {
    this.plan = plan;
    this.#time = time;
    this.#log = log;
  }

  /** Every message that is ready, delayed or taken, including dead letters. */
  get items(): ReadonlySet<Stored> {
    return this.#items;
  }

  put(item: Stored, delayMs: number): void {
    this.#items.add(item);
    this.#enqueue(item, delayMs, false);
  }

  /**
   * Hands the next message to `owner`, under a lease if this broker has leases. Messages that have
   * reached the delivery limit are dead-lettered instead.
   */
  take(queue: string, owner: Owner): Stored | undefined {
    const item = this.#readyByQueue.get(queue)?.shift();
    if (item === undefined) return undefined;
    if (item.deliveryCount >= this.plan.deliveryLimit) {
      this.#log.step("broker", `dead-letters #${item.message.serial} at its own limit`);
      item.message.deadLetterCount++;
      this.put(createStored(item.message, NATIVE_DLQ, item.body, { gated: item.gated }), 0);
      this.remove(item);
      return this.take(queue, owner);
    }
    item.state = "taken";
    item.owner = owner;
    item.deliveryCount++;
    this.#startLease(item);
    return item;
  }

  /** Returns true if this delivery still holds the message's lease. */
  isLeasedTo(item: Stored, delivery: Delivery): boolean {
    return item.state === "taken" && item.leasedTo === delivery;
  }

  /** Renews the lease for its full duration. */
  extend(item: Stored): void {
    this.#startLease(item);
  }

  remove(item: Stored): void {
    this.#clearOwnerAndTimer(item);
    item.state = "gone";
    this.#items.delete(item);
  }

  /** Requeues a message at the back of its queue, after `delayMs`. */
  requeueAtBack(item: Stored, delayMs: number): void {
    this.#enqueue(item, delayMs, false);
  }

  /** Requeues a message immediately, at its old position. */
  requeueInPlace(item: Stored): void {
    this.#enqueue(item, 0, true);
  }

  /** Requeues all the messages that `owner` holds, as after a crash. */
  requeueAllHeldBy(owner: Owner): void {
    for (const item of [...this.#items].reverse()) {
      if (item.state === "taken" && item.owner === owner) this.#requeueUnsettled(item);
    }
  }

  /**
   * Requeues a message that was never settled. If the broker counts deliveries in the body, as the
   * Redis layout `zset` does, this uses an attempt. Contract: R47.
   */
  #requeueUnsettled(item: Stored): void {
    if (this.plan.counting === "body") item.body = incrementAttempts(item.body);
    item.crashes++;
    this.requeueInPlace(item);
  }

  /** Calls `wake` once, when a message becomes ready on any queue. Returns a cancel function. */
  onReady(wake: () => void): () => void {
    this.#readyListeners.add(wake);
    return () => this.#readyListeners.delete(wake);
  }

  #startLease(item: Stored): void {
    if (this.plan.leaseMs === null) return;
    if (item.timer) this.#time.cancel(item.timer);
    // The broker's clock may run slightly faster or slower than the worker's.
    item.timer = this.#time.schedule(this.plan.leaseMs * this.plan.leaseDrift, () => {
      this.#log.step("broker", `lease of #${item.message.serial} ends`);
      if (item.leasedTo) item.owner?.leaseEnds(item.leasedTo);
      this.#requeueUnsettled(item);
    });
  }

  #enqueue(item: Stored, delayMs: number, keepsPosition: boolean): void {
    this.#clearOwnerAndTimer(item);
    if (delayMs > 0) {
      item.state = "delayed";
      item.timer = this.#time.schedule(delayMs, () => this.#enqueue(item, 0, false));
      return;
    }
    item.state = "ready";
    let readyItems = this.#readyByQueue.get(item.queue);
    if (readyItems === undefined) this.#readyByQueue.set(item.queue, readyItems = []);
    if (!keepsPosition) item.place = ++this.#lastSortKey;
    readyItems.splice(readyItems.findLastIndex(({ place }) => place < item.place) + 1, 0, item);
    const listeners = [...this.#readyListeners];
    this.#readyListeners.clear();
    for (const wake of listeners) wake();
  }

  #clearOwnerAndTimer(item: Stored): void {
    if (item.timer) this.#time.cancel(item.timer);
    item.timer = null;
    item.owner = null;
    item.leasedTo = null;
  }
}
