/**
 * The Artemis subscription receives and settles the messages of one queue.
 *
 * @module
 */

import {
  asError,
  closedError,
  type Delivery,
  messageOf,
  type Outgoing,
  outgoingRecord,
  settledWithin,
  settleEach,
  type SettleEntry,
  type Settlement,
  type SettleResult,
  SettleWriteError,
  type SignalOptions,
  type SubscribeOptions,
  type Subscription,
  type TransportContext,
  unlessAborted,
} from "@bq/core/transport";
import { type BrokerConnection, SESSION_BUFFER } from "./connection.ts";
import { connectionError, isTooLarge } from "./errors.ts";
import { deliveryCount, type MessageOptions, toDelivery, toMessage } from "./message.ts";
import { confirmed, type Publisher } from "./publisher.ts";
import {
  accepted,
  type Arrival,
  failed,
  type Outcome,
  Receiver,
  type ReceiverListener,
  released,
  type Uncounted,
  type Waiter,
  Waiters,
} from "./receiver.ts";
import type { Received } from "./wire/decode.ts";

/** Concurrent receives: while one waits, the others ask for slots that became free. */
const MAX_CONCURRENT_RECEIVES = 4;
/** The least part of the credit that is given again by itself. */
const MIN_SHARE = 0.25;
/** Longest wait for the broker to take credit back, in milliseconds. */
const DRAIN_TIMEOUT_MS = 5_000;

/** The collaborators of a subscription. */
export interface SubscriptionSetup {
  readonly queue: string;
  readonly connection: BrokerConnection;
  readonly context: TransportContext;
  readonly options: SubscribeOptions;
  /** Most deliveries; a snapshot's are counted. */
  readonly budget: number;
  /** The native message of each delivery, for a publish that continues one. */
  readonly natives: WeakMap<Delivery, Received>;
  /** Failed deliveries that the broker does not count. */
  readonly uncounted: Uncounted;
  /** The link to a queue. */
  sender(queue: string): Publisher;
  /** Called when the subscription has ended. */
  onClose(subscription: ArtemisSubscription): void;
}

/** Receives from and settles with one queue. It opens its link again after each loss. */
export class ArtemisSubscription implements Subscription {
  readonly maxConcurrentReceives: number = MAX_CONCURRENT_RECEIVES;
  /**
   * One receive takes all free slots, so that another is left for those that become free later. Bench line:
   * "worker", with 100 handlers, over a link with 2 ms of latency, on Deno 0.93 with it and 0.70 without.
   */
  readonly receiveBatchSize: number = SESSION_BUFFER;
  readonly #setup: SubscriptionSetup;
  readonly #listener: ReceiverListener;
  readonly #unsettled: Map<Delivery, Arrival> = new Map();
  /** Deliveries that are settled as soon as a write is confirmed. */
  readonly #replacing: Map<Delivery, Arrival> = new Map();
  readonly #waiters: Waiters;
  readonly #writes: Set<Promise<unknown>> = new Set();
  readonly #ending: () => void;
  /** Aborted when nothing may be waited for any more. */
  readonly #ended: AbortController = new AbortController();
  #window: Arrival[] = [];
  #receiver: Receiver | undefined;
  #opening: Promise<Receiver> | undefined;
  /** Links that get no more credit, until all their deliveries are settled. */
  readonly #retired: Set<Receiver> = new Set();
  #left: number;
  #closing: Promise<void> | undefined;

  /** @param setup Its options and collaborators. */
  constructor(setup: SubscriptionSetup) {
    this.#setup = setup;
    this.#left = setup.budget;
    this.#waiters = new Waiters(setup.context.clock, () => this.#deliver());
    this.#listener = {
      arrived: (arrival) => this.#arrived(arrival),
      gone: (receiver, error) => this.#gone(receiver, error),
    };
    const { receiving } = setup.options;
    this.#ending = (): void => void this.#stopReceiving();
    receiving.addEventListener("abort", this.#ending, { once: true });
  }

  /** Opens the link. */
  async open(): Promise<void> {
    await this.#link();
    if (this.#setup.options.receiving.aborted) this.#ending();
  }

  async receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const { queue, options, connection, context: { clock } } = this.#setup;
    if (this.#over) throw closedError(`receive from '${queue}'`, "the subscription is closed");
    const wanted = Math.min(max, this.#left);
    if (options.receiving.aborted || wanted <= 0) return [];
    if (this.#window.length > 0) {
      const deliveries = this.#take(wanted);
      if (this.#ahead > 0) this.#ask();
      return deliveries;
    }
    if (!connection.up) throw connectionError(`receive from '${queue}'`, connection.lost);
    const receiver = await this.#link();
    if (options.receiving.aborted || this.#over) return [];
    const atOnce = waitMs <= 0 || options.snapshot;
    const { waiter, came } = this.#waiters.add(
      wanted,
      atOnce ? Infinity : clock.elapsed() + waitMs,
    );
    // An empty answer ends a snapshot, so it waits for a slow broker as long as the caller allows.
    const drainMs = Math.max(DRAIN_TIMEOUT_MS, waitMs);
    if (atOnce) void this.#askForAll(receiver, drainMs).then(() => this.#withdraw(waiter));
    else this.#ask();
    return await came;
  }

  settle(batch: readonly SettleEntry[]): readonly Promise<SettleResult>[] {
    return settleEach(batch, (delivery, settlement) => this.#settle(delivery, settlement));
  }

  async #settle(delivery: Delivery, settlement: Settlement): Promise<SettleResult> {
    if (this.#over) {
      const verb = `settle a message of '${delivery.queue}'`;
      throw closedError(verb, "the subscription is closed");
    }
    const arrival = this.#unsettled.get(delivery);
    if (arrival === undefined) return "expired";
    switch (settlement.kind) {
      case "ack":
        return this.#settled(delivery, arrival, accepted);
      case "return":
        return this.#settled(delivery, arrival, released);
      case "leave":
        return this.#settled(delivery, arrival, undefined);
      case "deadLetterNatively": {
        const { reason, description = reason } = settlement;
        const error = { condition: "amqp:internal-error", description };
        return this.#settled(delivery, arrival, (native) => native.reject(error));
      }
      case "retry": {
        const { attempts, delayMs } = settlement;
        const { received, receiver } = arrival;
        const { uncounted } = this.#setup;
        // The broker's own count would not get past a higher one in the body. Contract: X10, X12.
        const counts = attempts === deliveryCount(received) + 1 && uncounted.counts(received);
        if (delayMs <= 0 && counts) {
          uncounted.failed(delivery.queue, received, attempts, receiver);
          return this.#settled(delivery, arrival, failed);
        }
        const copy = { body: settlement.body, from: delivery, delayMs };
        return await this.#replace(delivery, arrival, delivery.queue, copy);
      }
      case "release": {
        const { delayMs } = settlement;
        // No handler failed, and the broker's own limit of deliveries is not there for that.
        if (delayMs <= 0) return this.#settled(delivery, arrival, released);
        const copy = { body: delivery.body, from: delivery, delayMs };
        return await this.#replace(delivery, arrival, delivery.queue, copy);
      }
      case "deadLetter": {
        const { queue, reason } = settlement;
        const outgoing = outgoingRecord(delivery, settlement);
        // What was kept for good does not vanish when its time is over. A body that is refused may say
        // a count that is not the one that counts.
        const overrides = reason === "poison"
          ? { expires: false, attempts: delivery.counting.floor ?? 0 }
          : { expires: false };
        return await this.#replace(delivery, arrival, queue, outgoing, overrides);
      }
    }
  }

  async close({ signal }: SignalOptions = {}): Promise<void> {
    // The signal of a later call ends the wait of the first.
    const abort = (): void => this.#ended.abort();
    signal?.addEventListener("abort", abort, { once: true });
    this.#closing ??= this.#close();
    if (signal?.aborted) abort();
    try {
      await this.#closing;
    } finally {
      signal?.removeEventListener("abort", abort);
    }
  }

  get #over(): boolean {
    return this.#closing !== undefined;
  }

  async #close(): Promise<void> {
    const { options: { receiving }, onClose } = this.#setup;
    receiving.removeEventListener("abort", this.#ending);
    this.#waiters.end();
    try {
      await Promise.all([...this.#writes]);
      // A broker that has fallen silent never opens it.
      const opened = Promise.resolve(this.#opening).then(() => {}, () => {});
      await unlessAborted(opened, this.#ended.signal, () => {});
      const receivers = [this.#receiver, ...this.#retired].filter((one) => one !== undefined);
      // The broker would take back what is unsettled with the links; but
      // Qpid counts what it takes back like that.
      for (const arrival of [...this.#window.splice(0), ...this.#unsettled.values()]) {
        arrival.receiver.settle(arrival, released);
      }
      this.#unsettled.clear();
      await Promise.all(receivers.map((receiver) => receiver.close(this.#ended.signal)));
    } finally {
      this.#ended.abort();
      onClose(this);
    }
  }

  /** The link that gets credit. */
  async #link(): Promise<Receiver> {
    if (this.#receiver !== undefined) return this.#receiver;
    const { queue, connection } = this.#setup;
    this.#opening ??= Receiver.open(queue, connection, this.#listener).then((receiver) => {
      this.#receiver = receiver;
      return receiver;
    }).finally(() => {
      this.#opening = undefined;
    });
    return await this.#opening;
  }

  /** The part of the prefetch beyond the handlers. Bench line: "worker, 1 handler, prefetch 1,000 / rhea". */
  get #ahead(): number {
    const { prefetch, concurrency = prefetch, receiving } = this.#setup.options;
    return receiving.aborted ? 0 : Math.max(0, prefetch - concurrency);
  }

  /** Gives credit for what is waited for, and for what may wait ahead of the handlers. */
  #ask(): void {
    const receiver = this.#receiver;
    if (receiver === undefined || receiver.draining) return;
    const wanted = this.#waiters.wanted + this.#ahead;
    const missing = Math.min(wanted - this.#window.length, this.#left) - receiver.credit;
    // While most of it is out there still, a frame for every handler that ended would only cost.
    const supplied = receiver.credit + this.#window.length > 0;
    if (missing <= 0 || (supplied && missing < wanted * MIN_SHARE)) return;
    if (receiver.room > 0) receiver.ask(Math.min(missing, receiver.room));
    else if (receiver.credit === 0) this.#retire(receiver);
  }

  /** Continues on a new link: in the client, one unsettled delivery blocks all later ones. */
  #retire(receiver: Receiver): void {
    this.#receiver = undefined;
    this.#retired.add(receiver);
    void this.#link().then(() => this.#ask(), (error) => this.#waiters.answerAll(asError(error)));
  }

  #arrived(arrival: Arrival): void {
    if (this.#setup.options.receiving.aborted) {
      return arrival.receiver.settle(arrival, released);
    }
    this.#window.push(arrival);
    this.#deliver();
  }

  #deliver(): void {
    while (this.#window.length > 0) {
      const waiter = this.#waiters.next();
      if (waiter === undefined) return;
      waiter.answer(this.#take(waiter.max));
    }
    // A receive that still waits may have less credit than its share now, and no other one asks for it.
    this.#ask();
  }

  #take(max: number): readonly Delivery[] {
    const { queue, uncounted } = this.#setup;
    const taken = this.#window.splice(0, Math.min(max, this.#left));
    this.#left -= taken.length;
    return taken.map((arrival) => {
      const { received, receiver } = arrival;
      const count = uncounted.count(queue, received, deliveryCount(received), receiver);
      const delivery = toDelivery(queue, received, count);
      this.#unsettled.set(delivery, arrival);
      this.#setup.natives.set(delivery, arrival.received);
      return delivery;
    });
  }

  /** The time of a receive is over; credit that was drained with it is missing to the others. */
  #withdraw(waiter: Waiter): void {
    this.#deliver();
    this.#waiters.withdraw(waiter);
    this.#ask();
  }

  /** The messages that are there arrive before the answer that there are no more. */
  async #askForAll(receiver: Receiver, timeoutMs: number): Promise<void> {
    if (receiver.draining) await this.#drained(receiver, timeoutMs);
    this.#ask();
    await this.#drained(receiver, timeoutMs);
  }

  async #drained(receiver: Receiver, timeoutMs: number = DRAIN_TIMEOUT_MS): Promise<void> {
    await settledWithin(receiver.drain(), timeoutMs, this.#setup.context.clock);
  }

  async #stopReceiving(): Promise<void> {
    const receiver = this.#receiver;
    this.#deliver();
    this.#waiters.answerAll();
    for (const arrival of this.#window.splice(0)) {
      arrival.receiver.settle(arrival, released);
    }
    if (receiver !== undefined) await this.#drained(receiver);
  }

  /** The deliveries of a lost link are the broker's again. Contract: X18. */
  #gone(receiver: Receiver, error: Error): void {
    const { lost } = this.#setup.options;
    this.#retired.delete(receiver);
    const active = receiver === this.#receiver;
    if (active) this.#receiver = undefined;
    this.#window = this.#window.filter((arrival) => arrival.receiver !== receiver);
    for (const deliveries of [this.#unsettled, this.#replacing]) {
      for (const [delivery, arrival] of [...deliveries]) {
        if (arrival.receiver !== receiver) continue;
        deliveries.delete(delivery);
        lost(delivery, error);
      }
    }
    if (active) {
      this.#waiters.answerAll(connectionError(`receive from '${this.#setup.queue}'`, error));
    }
  }

  /** Settles a delivery, and closes a retired link after its last one. */
  #settled(delivery: Delivery, arrival: Arrival, outcome: Outcome | undefined): "settled" {
    this.#unsettled.delete(delivery);
    const { receiver } = arrival;
    receiver.settle(arrival, outcome);
    if (this.#retired.has(receiver) && receiver.idle) {
      this.#retired.delete(receiver);
      void receiver.close(this.#ended.signal);
    }
    return "settled";
  }

  /** Writes what takes the message's place, and then acknowledges it. Contract: G36, X13, X16. */
  async #replace(
    delivery: Delivery,
    arrival: Arrival,
    queue: string,
    outgoing: Outgoing,
    overrides?: MessageOptions,
  ): Promise<"settled" | "expired"> {
    const { sender, context: { clock } } = this.#setup;
    const message = toMessage(outgoing, clock.now(), arrival.received, overrides);
    const write = confirmed(() => sender(queue), message, clock, this.#ended.signal);
    this.#unsettled.delete(delivery);
    this.#replacing.set(delivery, arrival);
    this.#writes.add(write);
    const error = await write;
    this.#writes.delete(write);
    // The link may have gone meanwhile: then the message comes again, beside what was written.
    const ours = this.#replacing.delete(delivery);
    if (error !== undefined) {
      if (ours) this.#unsettled.set(delivery, arrival);
      const what = queue === delivery.queue ? "the copy of a message" : "a record";
      throw new SettleWriteError(`Cannot write ${what} to '${queue}': ${messageOf(error)}`, {
        cause: error,
        tooLarge: isTooLarge(error),
      });
    }
    return ours ? this.#settled(delivery, arrival, accepted) : "expired";
  }
}
