/**
 * The Artemis source receives and settles the messages of one queue.
 *
 * @module
 */

import {
  AnswerOrder,
  asError,
  type Book,
  type BookEntry,
  type Delivery,
  firstOf,
  type Outgoing,
  outgoingRecord,
  type PublishWindow,
  type Settlement,
  type SettleResult,
  sleep,
  type Source,
  type SourceSettlement,
  type TransportContext,
  Waiters,
  withOriginal,
} from "@bq/core/transport";
import { assertAddress } from "./connecting/addresses.ts";
import type { AmqpOutgoing } from "./client.ts";
import { type BrokerConnection, SESSION_BUFFER } from "./connection.ts";
import type { Topics } from "./connecting/topics.ts";
import type { DeliveryLimits } from "./receiving/delivery_limits.ts";
import type { Filters } from "./receiving/filters.ts";
import { connectionError } from "./errors.ts";
import type { Leftovers } from "./receiving/leftovers.ts";
import { ANSWERING } from "./connecting/management.ts";
import { deliveryCount, type MessageOptions, toDelivery, toMessage } from "./message.ts";
import { originalOf } from "./receiving/original.ts";
import {
  accepted,
  type Arrival,
  failed,
  type Outcome,
  Receiver,
  type ReceiverListener,
  released,
  type Uncounted,
} from "./receiving/receiver.ts";
import type { Received } from "./wire/decode.ts";

/** Concurrent receives: while one waits, the others ask for slots that became free. */
const MAX_CONCURRENT_RECEIVES = 4;
/** The least part of the credit that is given again by itself. */
const MIN_SHARE = 0.25;
/** Time after which messages that no receive asks for go back to the broker, in milliseconds. */
const SURPLUS_AFTER_MS = 250;
/** Longest wait for the broker to take credit back, in milliseconds. */
const DRAIN_TIMEOUT_MS = 5_000;

/** The collaborators of a source. */
export interface SourceSetup {
  readonly connection: BrokerConnection;
  readonly context: TransportContext;
  /** The native message of each delivery, for a publish that continues one. */
  readonly natives: WeakMap<object, Received>;
  /** Failed deliveries that the broker does not count. */
  readonly uncounted: Uncounted;
  /** The evidence of crashes. */
  readonly leftovers: Leftovers;
  /** The broker's own limits of deliveries. */
  readonly limits: DeliveryLimits;
  /** Warns of a filter that may discard copies. */
  readonly filters: Filters;
  /** Keeps links from changing a multicast address. */
  readonly topics: Topics;
  /** Writes copies and records. */
  readonly window: PublishWindow<AmqpOutgoing>;
}

/** Receives from and settles with one queue. It opens its link again after each loss. */
export class ArtemisSource implements Source<Arrival> {
  readonly maxConcurrentReceives: number = MAX_CONCURRENT_RECEIVES;
  /**
   * One receive takes all free slots, so that another is left for those that become free later. Bench line:
   * "worker", with 100 handlers, over a link with 2 ms of latency, on Deno 0.93 with it and 0.70 without.
   */
  readonly receiveBatchSize: number = SESSION_BUFFER;
  readonly maxDeliveries: number;
  readonly #book: Book<Arrival>;
  readonly #setup: SourceSetup;
  readonly #listener: ReceiverListener;
  readonly #waiters: Waiters<Delivery>;
  readonly #order: AnswerOrder = new AnswerOrder();
  /** What has arrived and is not handed out. */
  #window: Arrival[] = [];
  #watchesSurplus = false;
  #receiver: Receiver | undefined;
  #opening: Promise<Receiver> | undefined;
  /** Resolves, after `stop`, when no further message arrives. */
  #lastDrain: Promise<void> | undefined;
  /** Links that get no more credit, until all their deliveries are settled. */
  readonly #retired: Set<Receiver> = new Set();
  /** The rest of a snapshot; it bounds the credit. */
  #left: number;

  /** @param maxDeliveries The size of a snapshot, else infinite. */
  constructor(book: Book<Arrival>, setup: SourceSetup, maxDeliveries: number) {
    this.#book = book;
    this.#setup = setup;
    this.#left = this.maxDeliveries = maxDeliveries;
    this.#waiters = new Waiters(setup.context.clock, (max) => this.#take(max));
    this.#listener = {
      arrived: (arrival) => this.#arrived(arrival),
      gone: (receiver, error) => this.#gone(receiver, error),
    };
  }

  /** Opens the link. */
  async open(): Promise<void> {
    await this.#link();
  }

  receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    return this.#order.answer(this.#receive(max, waitMs));
  }

  async #receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const { connection } = this.#setup;
    const { queue, options, stopped } = this.#book;
    if (this.#window.length > 0) return this.#take(max);
    if (!connection.up) throw connectionError(`receive from '${queue}'`, connection.lost);
    const receiver = await this.#link();
    if (stopped.aborted) return [];
    const atOnce = waitMs <= 0 || options.snapshot;
    const came = this.#waiters.wait(atOnce ? Infinity : waitMs, max);
    // An empty answer ends a snapshot, so it waits for a slow broker as long as the caller allows.
    const drainMs = Math.max(DRAIN_TIMEOUT_MS, waitMs);
    if (atOnce) void this.#askForAll(receiver, drainMs).then(() => this.#withdraw(came));
    else this.#deliver();
    return await came;
  }

  settle(
    entry: BookEntry<Arrival>,
    settlement: SourceSettlement,
  ): SettleResult | Promise<SettleResult> {
    const { delivery, handle: arrival } = entry;
    this.#setup.leftovers.settled(delivery.queue, arrival.received, settlement);
    switch (settlement.kind) {
      case "ack":
        return this.#settled(arrival, accepted);
      case "return":
        return this.#release(entry);
      case "retry": {
        const { attempts, delayMs } = settlement;
        const { received, receiver } = arrival;
        const { uncounted } = this.#setup;
        // The broker's own count would not get past a higher one in the body. Contract: X10, X12.
        const counts = attempts === deliveryCount(received) + 1 && uncounted.counts(received);
        if (delayMs <= 0 && counts) {
          uncounted.failed(delivery.queue, received, attempts, receiver);
          return this.#settled(arrival, failed);
        }
        const copy = { body: settlement.body, from: delivery, delayMs };
        return this.#replace(entry, delivery.queue, copy);
      }
      case "release": {
        const { delayMs } = settlement;
        // No handler failed, and the broker's own limit of deliveries is not there for that.
        if (delayMs <= 0) return this.#release(entry);
        const copy = { body: delivery.body, from: delivery, delayMs };
        return this.#replace(entry, delivery.queue, copy);
      }
      case "deadLetter": {
        const { queue, reason } = settlement;
        const outgoing = outgoingRecord(delivery, settlement);
        // What was kept for good does not vanish when its time is over. A body that is refused may say
        // a count that is not the one that counts.
        const overrides = reason === "poison"
          ? { expires: false, attempts: delivery.counting.floor ?? 0 }
          : { expires: false };
        return this.#replace(entry, queue, outgoing, overrides);
      }
    }
  }

  deadLetterNatively(
    { handle }: BookEntry<Arrival>,
    { reason, description = reason }: Extract<Settlement, { kind: "deadLetterNatively" }>,
  ): SettleResult | Promise<SettleResult> {
    const error = { condition: "amqp:internal-error", description };
    return this.#settled(handle, (native) => native.reject(error));
  }

  /** Makes the broker count a crash for this message, and for no other. */
  async runsAlone({ handle: arrival }: BookEntry<Arrival>): Promise<void> {
    const { connection, context: { clock } } = this.#setup;
    await this.#lastDrain;
    if (connection.product === ANSWERING) {
      await sleep(clock, DRAIN_TIMEOUT_MS, arrival.receiver.enlist(arrival));
    }
    // The broker confirms no disposition, so a round trip shows that it has them all.
    const session = connection.session();
    const opened = new Promise<void>((resolve) => session.on("session_open", () => resolve()));
    await sleep(clock, DRAIN_TIMEOUT_MS, firstOf(opened, this.#book.ended, () => {}));
    connection.endSession(session);
  }

  /** The broker would take it back with the link, but Qpid counts what it takes back like that. */
  giveBack(arrival: Arrival): unknown {
    return this.#requeue(arrival);
  }

  stop(): void {
    this.#waiters.clear();
    if (this.#receiver !== undefined) this.#lastDrain = this.#drained(this.#receiver);
    for (const arrival of this.#window.splice(0)) this.giveBack(arrival);
  }

  async close(): Promise<void> {
    const { ended } = this.#book;
    // A broker that has fallen silent never opens the link.
    if (this.#opening) await firstOf(this.#opening, ended).catch(() => {});
    // Qpid would count the messages that are still on their way.
    if (this.#lastDrain) await firstOf(this.#lastDrain, ended, () => {});
    const receivers = [this.#receiver, ...this.#retired].filter((one) => one !== undefined);
    await Promise.all(receivers.map((receiver) => receiver.close(ended)));
  }

  /** The link that gets credit. */
  async #link(): Promise<Receiver> {
    if (this.#receiver !== undefined) return this.#receiver;
    this.#opening ??= this.#attach().then((receiver) => {
      this.#receiver = receiver;
      return receiver;
    }).finally(() => {
      this.#opening = undefined;
    });
    return await this.#opening;
  }

  async #attach(): Promise<Receiver> {
    const { connection, topics } = this.#setup;
    const { queue } = this.#book;
    // A receiver changes an address only by creating `address::queue` on it.
    if (queue.includes("::") && topics.needsCheck(queue)) {
      await topics.check(`receive from '${queue}'`, queue);
    }
    return await Receiver.open(queue, connection, this.#listener);
  }

  /** Gives credit for what is waited for. */
  #ask(): void {
    const receiver = this.#receiver;
    if (receiver === undefined || receiver.draining) return;
    const { wanted } = this.#waiters;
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
    void this.#link().then(() => this.#ask(), (error) => this.#waiters.clear(asError(error)));
  }

  #arrived(arrival: Arrival): void {
    if (this.#book.stopped.aborted) return void this.giveBack(arrival);
    // The messages of one read go to the worker together, so that it sees a suspect before it starts a neighbour.
    if (this.#window.push(arrival) === 1) void Promise.resolve().then(() => this.#offer());
  }

  #offer(): void {
    this.#deliver();
    if (this.#window.length > 0 && !this.#watchesSurplus) void this.#watchSurplus();
  }

  /** Credit outlasts the receive that asked for it. What it brings must not wait here while other workers are idle. */
  async #watchSurplus(): Promise<void> {
    const { stopped } = this.#book;
    this.#watchesSurplus = true;
    while (this.#window.length > 0 && !stopped.aborted) {
      const newest = this.#window.at(-1)!;
      await this.#setup.context.clock.sleep(SURPLUS_AFTER_MS, stopped);
      if (!this.#window.includes(newest)) continue;
      // With credit left, later messages would pass those that go back.
      if (this.#receiver !== undefined) await this.#drained(this.#receiver);
      for (const arrival of this.#window.splice(0)) void this.#settled(arrival, released);
      this.#ask();
    }
    this.#watchesSurplus = false;
  }

  #deliver(): void {
    this.#waiters.dispatch();
    if (this.#window.length > 0) return;
    // A receive that still waits may have less credit than its share now, and no other one asks for it.
    this.#ask();
  }

  #take(max: number): readonly Delivery[] {
    const { uncounted, limits, leftovers } = this.#setup;
    const { queue } = this.#book;
    const limit = limits.of(queue);
    const taken = this.#window.splice(0, Math.min(max, this.#left));
    this.#left -= taken.length;
    return taken.map((arrival) => {
      const { received, receiver } = arrival;
      const count = uncounted.count(queue, received, deliveryCount(received), receiver);
      if (this.#book.options.deadLetterQueue !== undefined && !uncounted.counts(received)) {
        limits.warnOfLarge(queue, received.size);
      }
      const delivery = toDelivery(queue, received, count);
      if (this.#book.options.snapshot) withOriginal(delivery, originalOf(received));
      if (leftovers.isSuspect(queue, received, this.#book.options.maxAttempts)) {
        Object.assign(delivery, { crashes: 1 });
      }
      if (limit < Infinity) {
        Object.assign(delivery, {
          deliveriesLeft: Math.max(0, limit - deliveryCount(received) - 1),
        });
      }
      this.#setup.natives.set(delivery, received);
      return this.#order.made(this.#book.enter(delivery, arrival));
    });
  }

  /** The time of a receive is over; credit that was drained with it is missing to the others. */
  #withdraw(came: Promise<readonly Delivery[]>): void {
    this.#deliver();
    this.#waiters.withdraw(came);
    this.#ask();
  }

  /** The messages that are there arrive before the answer that there are no more. */
  async #askForAll(receiver: Receiver, timeoutMs: number): Promise<void> {
    if (receiver.draining) await this.#drained(receiver, timeoutMs);
    this.#ask();
    await this.#drained(receiver, timeoutMs);
  }

  async #drained(receiver: Receiver, timeoutMs: number = DRAIN_TIMEOUT_MS): Promise<void> {
    await sleep(this.#setup.context.clock, timeoutMs, receiver.drain());
  }

  /** The deliveries of a lost link are the broker's again. Contract: X18. */
  #gone(receiver: Receiver, error: Error): void {
    this.#retired.delete(receiver);
    const active = receiver === this.#receiver;
    if (active) this.#receiver = undefined;
    this.#window = this.#window.filter((arrival) => arrival.receiver !== receiver);
    this.#book.lose(error, (arrival) => arrival.receiver === receiver);
    if (active) {
      this.#waiters.clear(connectionError(`receive from '${this.#book.queue}'`, error));
    }
  }

  /** Settles a delivery. A retired link closes after its last one. */
  #settled(arrival: Arrival, outcome: Outcome): SettleResult | Promise<SettleResult> {
    const { receiver, transaction } = arrival;
    if (transaction !== undefined) return this.#finish(arrival, outcome === accepted);
    receiver.settle(arrival, outcome);
    this.#closeIfRetired(receiver);
    return "settled";
  }

  async #finish(arrival: Arrival, commits: boolean): Promise<SettleResult> {
    const isConfirmed = await firstOf(arrival.receiver.finish(arrival, commits), this.#book.ended);
    this.#closeIfRetired(arrival.receiver);
    return isConfirmed ? "settled" : "expired";
  }

  /** Returns a message uncounted. A rollback would count, so a suspect that has run goes back as a copy. */
  #release(entry: BookEntry<Arrival>): SettleResult | Promise<SettleResult> {
    const { delivery, handle: arrival } = entry;
    if (arrival.transaction === undefined) return this.#requeue(arrival);
    const copy = { body: delivery.body, from: delivery };
    return this.#replace(entry, delivery.queue, copy).catch((error) => {
      if (this.#book.handleOf(delivery) === undefined) throw error;
      // A worker need not have the permission to send.
      this.#book.lose(asError(error), (one) => one === arrival);
      return this.#finish(arrival, false);
    });
  }

  /**
   * Releases a message once a stopped link has no credit left. Otherwise Artemis sends it to that link again,
   * and if the credit ends in that moment, keeps it from all consumers until the link closes.
   */
  #requeue(arrival: Arrival): SettleResult | Promise<SettleResult> {
    const release = (): SettleResult | Promise<SettleResult> => this.#settled(arrival, released);
    return this.#lastDrain && arrival.receiver.draining ? this.#lastDrain.then(release) : release();
  }

  #closeIfRetired(receiver: Receiver): void {
    if (this.#retired.has(receiver) && receiver.idle) {
      this.#retired.delete(receiver);
      void receiver.close(this.#book.ended);
    }
  }

  /** Writes what takes the message's place, and then acknowledges it. Contract: G36, X13, X16. */
  async #replace(
    entry: BookEntry<Arrival>,
    queue: string,
    outgoing: Outgoing,
    overrides?: MessageOptions,
  ): Promise<SettleResult> {
    const { window, filters, context: { clock } } = this.#setup;
    const { handle: arrival } = entry;
    if (queue === this.#book.queue) void this.#book.track(filters.check(queue));
    const ours = await this.#book.write(entry, queue, (over) => {
      assertAddress(queue);
      return window.publish(
        queue,
        [toMessage(outgoing, clock.now(), arrival.received, overrides)],
        over,
      );
    });
    // The link may have gone meanwhile: then the message comes again, beside what was written.
    return ours ? this.#settled(arrival, accepted) : "expired";
  }
}
