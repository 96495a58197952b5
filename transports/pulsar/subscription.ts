/**
 * Receives from and settles with one queue.
 *
 * @module
 */

import {
  closedError,
  type Delivery,
  messageOf,
  type Outgoing,
  recordHeaders,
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
  within,
} from "@bq/core/transport";
import type { PulsarAccess, PulsarConsumer, PulsarProducer } from "./access.ts";
import { connectionError } from "./errors.ts";
import { type PulsarOutgoing, type PulsarReceived, toDelivery, toMessage } from "./message.ts";
import type { PulsarSubscriptionType } from "./policy.ts";
import type { Topic } from "./topics.ts";
import { ReceiveWindow, type UnitOf } from "./window.ts";

/** Receives at a time: while one waits, slots that became free are asked for by the other. */
const MAX_CONCURRENT_RECEIVES = 2;
/** How long a receive that must not wait listens for what is there, in milliseconds. */
const QUIET_MS = 250;
/** Longest wait for what a snapshot counted and another worker may have taken, in milliseconds. */
const SNAPSHOT_MS = 2_000;
/** Longest wait for the confirmation of a copy or a record, in milliseconds. */
const WRITE_TIMEOUT_MS = 20_000;
/** Wait before a message that was given back goes out again where the order is kept, in milliseconds. */
const GIVE_BACK_MS = 1_000;

/** What a subscription works with. */
export interface SubscriptionSetup {
  readonly queue: string;
  readonly topic: Topic;
  readonly type: PulsarSubscriptionType;
  readonly access: PulsarAccess;
  readonly context: TransportContext;
  readonly options: SubscribeOptions;
  /** Most deliveries; a snapshot's are counted. */
  readonly budget: number;
  /** What deliveries were made of, for messages that continue one. */
  readonly natives: WeakMap<Delivery, PulsarReceived>;
  /** The producer of a queue. */
  producer(queue: string): PulsarProducer;
  /** Sees to it that the broker keeps what is written to a queue. */
  kept(queue: string, signal: AbortSignal): Promise<void>;
  /** Called when the subscription has ended. */
  onClose(subscription: PulsarSubscription): void;
}

/** A subscription of one queue. It opens a new consumer whenever its own was lost. */
export class PulsarSubscription implements Subscription {
  readonly maxConcurrentReceives: number = MAX_CONCURRENT_RECEIVES;
  readonly #setup: SubscriptionSetup;
  readonly #window: ReceiveWindow;
  readonly #active: Map<Delivery, PulsarReceived> = new Map();
  /** Deliveries that are acknowledged as soon as a write is confirmed. */
  readonly #replacing: Map<Delivery, PulsarReceived> = new Map();
  readonly #writes: Set<Promise<unknown>> = new Set();
  readonly #receivingEnded: () => void;
  /** Aborted when nothing may be waited for any more. */
  readonly #ended: AbortController = new AbortController();
  #consumer: PulsarConsumer | undefined;
  #opening: Promise<PulsarConsumer> | undefined;
  /** Messages that the broker may send and has not. */
  #permits = 0;
  #left: number;
  #closing: Promise<void> | undefined;

  /** @param setup What it works with. */
  constructor(setup: SubscriptionSetup) {
    this.#setup = setup;
    this.#left = setup.budget;
    this.#window = new ReceiveWindow(setup.context.clock, unitsOf(setup.type));
    this.#receivingEnded = (): void => this.#window.answerAll();
    setup.options.receiving.addEventListener("abort", this.#receivingEnded, { once: true });
  }

  /** Opens the consumer. */
  async open(): Promise<void> {
    await this.#connected();
  }

  async receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const { queue, options: { receiving, snapshot } } = this.#setup;
    if (this.#over) throw closedError(`receive from '${queue}'`, "the subscription is closed");
    const wanted = Math.min(max, this.#left);
    if (receiving.aborted || wanted <= 0) return [];
    const there = this.#window.take(wanted);
    if (there.length > 0) return this.#deliver(there);
    await this.#connected();
    if (receiving.aborted || this.#over) return [];
    const ms = waitMs <= 0 ? QUIET_MS : snapshot ? Math.min(waitMs, SNAPSHOT_MS) : waitMs;
    const came = this.#window.wait(wanted, ms);
    this.#permit();
    return this.#deliver(await came);
  }

  settle(batch: readonly SettleEntry[]): readonly Promise<SettleResult>[] {
    return settleEach(batch, (delivery, settlement) => this.#settle(delivery, settlement));
  }

  async #settle(delivery: Delivery, settlement: Settlement): Promise<SettleResult> {
    if (this.#over) {
      const doing = `settle a message of '${delivery.queue}'`;
      throw closedError(doing, "the subscription is closed");
    }
    const received = this.#active.get(delivery);
    if (received === undefined) return "expired";
    switch (settlement.kind) {
      case "ack":
        this.#active.delete(delivery);
        return this.#acknowledge(received);
      case "leave":
        this.#active.delete(delivery);
        return "settled";
      case "return":
      case "deadLetterNatively":
        this.#active.delete(delivery);
        return this.#giveBack(received);
      case "retry": {
        const { body, attempts, delayMs } = settlement;
        const copy = toMessage({ body, from: delivery, delayMs }, received, attempts);
        return await this.#replace(delivery, received, delivery.queue, copy);
      }
      case "release": {
        const copy = toMessage(
          { body: delivery.body, from: delivery, delayMs: settlement.delayMs },
          received,
        );
        return await this.#replace(delivery, received, delivery.queue, copy);
      }
      case "deadLetter": {
        const { record, queue, reason } = settlement;
        const from: Delivery = { ...delivery, headers: recordHeaders(delivery.headers) };
        // A gated record keeps the version that it was rejected for. Contract: G25, P16.
        const outgoing: Outgoing = reason === "gated"
          ? { body: record, from, verbatim: true }
          : { body: record, from };
        const message = toMessage(outgoing, received);
        return await this.#replace(delivery, received, queue, message, true);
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
    receiving.removeEventListener("abort", this.#receivingEnded);
    this.#window.answerAll();
    try {
      await unlessAborted(Promise.all(this.#writes), this.#ended.signal, () => {});
      const opening = Promise.resolve(this.#opening).then(() => {}, () => {});
      await unlessAborted(opening, this.#ended.signal, () => {});
      // What is not acknowledged goes to others with the consumer. Contract: P20.
      await this.#consumer?.close(this.#ended.signal);
    } finally {
      this.#consumer = undefined;
      this.#window.clear();
      this.#active.clear();
      this.#ended.abort();
      onClose(this);
    }
  }

  async #connected(): Promise<PulsarConsumer> {
    if (this.#consumer !== undefined) return this.#consumer;
    this.#opening ??= this.#openConsumer().finally(() => {
      this.#opening = undefined;
    });
    return await this.#opening;
  }

  async #openConsumer(): Promise<PulsarConsumer> {
    const { access, topic, queue } = this.#setup;
    const own: { consumer?: PulsarConsumer; lost?: Error } = {};
    const consumer = await access.consumer({
      topic,
      queue,
      signal: this.#ended.signal,
      listener: {
        arrived: (received) => this.#arrived(received),
        gone: (error) => {
          own.lost = error;
          if (own.consumer !== undefined) this.#gone(own.consumer, error);
        },
      },
    });
    own.consumer = consumer;
    if (own.lost !== undefined) throw connectionError(`receive from '${queue}'`, own.lost);
    this.#consumer = consumer;
    this.#permits = 0;
    return consumer;
  }

  /** Asks for what is waited for, and no more: what waits here is missing elsewhere. */
  #permit(): void {
    const wanted = Math.min(this.#window.wanted, this.#left);
    const missing = wanted - this.#permits - this.#window.length;
    if (missing <= 0 || this.#consumer === undefined) return;
    this.#permits += missing;
    this.#consumer.permit(missing);
  }

  #arrived(received: PulsarReceived): void {
    this.#permits = Math.max(0, this.#permits - 1);
    // What comes after the end goes to others when the consumer ends.
    if (!this.#over && !this.#setup.options.receiving.aborted) this.#window.push(received);
  }

  #deliver(messages: readonly PulsarReceived[]): readonly Delivery[] {
    const { queue, natives } = this.#setup;
    this.#left -= messages.length;
    return messages.map((received) => {
      const delivery = toDelivery(queue, received);
      this.#active.set(delivery, received);
      natives.set(delivery, received);
      return delivery;
    });
  }

  /** What a consumer brought comes again, as soon as it is gone. Contract: P20. */
  #gone(consumer: PulsarConsumer, error: Error): void {
    if (this.#consumer !== consumer) return;
    const { queue, options: { lost } } = this.#setup;
    this.#consumer = undefined;
    this.#permits = 0;
    this.#window.clear();
    for (const deliveries of [this.#active, this.#replacing]) {
      for (const delivery of [...deliveries.keys()]) {
        deliveries.delete(delivery);
        lost(delivery, error);
      }
    }
    this.#window.answerAll(connectionError(`receive from '${queue}'`, error));
  }

  #acknowledge(received: PulsarReceived): "settled" {
    this.#consumer?.acknowledge(received);
    this.#window.release(received);
    return "settled";
  }

  #giveBack(received: PulsarReceived): "settled" {
    const { type, context: { clock }, options: { receiving } } = this.#setup;
    if (type === "Shared" || type === "KeyShared") {
      this.#consumer?.giveBack(received);
      this.#window.release(received);
      return "settled";
    }
    // Where the order is kept the broker would give back all that is not acknowledged, so that it is
    // delivered again from here.
    const consumer = this.#consumer;
    void clock.sleep(GIVE_BACK_MS, this.#ended.signal).then(() => {
      if (this.#consumer !== consumer || this.#over || receiving.aborted) return;
      this.#window.putBack(received);
      this.#window.release(received);
    });
    return "settled";
  }

  /** Writes what takes the message's place, and then acknowledges it. Contract: G36, P11, P14. */
  async #replace(
    delivery: Delivery,
    received: PulsarReceived,
    queue: string,
    message: PulsarOutgoing,
    keep: boolean = false,
  ): Promise<"settled" | "expired"> {
    this.#active.delete(delivery);
    this.#replacing.set(delivery, received);
    const write = this.#write(queue, message, keep);
    this.#writes.add(write);
    const error = await write;
    this.#writes.delete(write);
    // The consumer may have gone meanwhile: then the message comes again, beside what was written.
    const ours = this.#replacing.delete(delivery);
    if (error !== undefined) {
      if (ours) this.#active.set(delivery, received);
      const what = keep ? "a record" : "the copy of a message";
      throw new SettleWriteError(`Cannot write ${what} to '${queue}': ${messageOf(error)}`, {
        cause: error,
      });
    }
    return ours ? this.#acknowledge(received) : "expired";
  }

  /** Undefined when the broker has it, else why that is not known. */
  async #write(queue: string, message: PulsarOutgoing, keep: boolean): Promise<unknown> {
    const { context: { clock }, producer, kept } = this.#setup;
    try {
      return await within(WRITE_TIMEOUT_MS, clock, this.#ended.signal, async (over) => {
        if (keep) await kept(queue, over);
        const [outcome] = await producer(queue).send([message], over);
        return outcome === undefined || outcome.status === "confirmed" ? undefined : outcome.error;
      });
    } catch (error) {
      return error;
    }
  }
}

/** Where the type keeps an order: that of a key, and of all messages without one. */
function unitsOf(type: PulsarSubscriptionType): UnitOf {
  if (type === "Shared") return () => undefined;
  return ({ key }) => key === undefined ? "" : `key ${key}`;
}
