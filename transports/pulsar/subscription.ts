/**
 * The Pulsar subscription receives and settles the messages of one queue.
 *
 * @module
 */

import {
  closedError,
  type Delivery,
  messageOf,
  recordHeaders,
  settleEach,
  type SettleEntry,
  type Settlement,
  type SettleResult,
  SettleWriteError,
  type SignalOptions,
  type SubscribeOptions,
  type Subscription,
  unlessAborted,
  withTimeout,
} from "@bq/core/transport";
import { type Consumer, REDELIVERY_DELAY_MS } from "./client.ts";
import type { Connection, Connections } from "./connection.ts";
import { CONFLICT, connectionError, FORBIDDEN, statusOf } from "./errors.ts";
import { type PulsarOutgoing, type PulsarReceived, toDelivery, toMessage } from "./message.ts";
import { isShared } from "./policy.ts";
import type { Publisher } from "./publisher.ts";
import { Topic } from "./topics.ts";
import { ReceiveWindow } from "./window.ts";

/** While one receive waits, a second one asks for the handler slots that have become free. */
const MAX_CONCURRENT_RECEIVES = 2;
/** The broker does not report an empty queue, so a receive without a wait takes this many milliseconds. */
const MIN_WAIT_MS = 250;
/** Interval at which an idle snapshot asks the broker whether messages are left, in milliseconds. */
const SNAPSHOT_INTERVAL_MS = 2_000;
/** Time-out for the confirmation of a retry copy or a dead-letter record, in milliseconds. */
const WRITE_TIMEOUT_MS = 20_000;

/** The arguments of a {@linkcode PulsarSubscription}. */
export interface SubscriptionSetup {
  readonly queue: string;
  readonly connections: Connections;
  readonly publisher: Publisher;
  readonly options: SubscribeOptions;
  /** The size of a snapshot, or Infinity. */
  readonly maxDeliveries: number;
  /** Counts the messages that wait on the broker. */
  countReady(): Promise<number>;
  /** The native message of each delivery, for a publish that continues a delivery. */
  readonly natives: WeakMap<Delivery, PulsarReceived>;
  /** Called when the subscription is closed. */
  onClose(): void;
}

/** The subscription of one queue. It survives reconnects. */
export class PulsarSubscription implements Subscription {
  readonly maxConcurrentReceives: number = MAX_CONCURRENT_RECEIVES;
  readonly #setup: SubscriptionSetup;
  readonly #doing: string;
  readonly #connection: Connection<Consumer>;
  readonly #window: ReceiveWindow;
  readonly #active: Set<Delivery> = new Set();
  /** Deliveries that are acknowledged as soon as their write is confirmed. */
  readonly #replacing: Set<Delivery> = new Set();
  readonly #writes: Set<Promise<unknown>> = new Set();
  /** The creation of the subscription of each dead-letter queue. */
  readonly #retained: Map<string, Promise<void>> = new Map();
  readonly #stopReceiving = (): void => this.#window.answerAll();
  /** Aborted when every wait has to end. */
  readonly #ended: AbortController = new AbortController();
  #left: number;
  #closing: Promise<void> | undefined;

  constructor(setup: SubscriptionSetup) {
    const { queue, connections } = setup;
    const { adapter, options, context } = connections;
    const topic = Topic.of(queue, options);
    const arrived = (received: PulsarReceived): void => this.#window.push(received);
    this.#setup = setup;
    this.#doing = `receive from '${queue}'`;
    this.#left = setup.maxDeliveries;
    this.#window = new ReceiveWindow(context.clock, options.subscriptionType !== "Shared");
    this.#connection = connections.create(
      this.#doing,
      (dial) => adapter.openConsumer({ ...options, topic, arrived }, dial),
      (cause) => this.#lost(cause),
    );
    setup.options.receiving.addEventListener("abort", this.#stopReceiving, { once: true });
  }

  /** Opens the consumer. */
  async open(): Promise<void> {
    await this.#connection.open();
  }

  receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    return this.#setup.options.snapshot
      ? this.#receiveFromSnapshot(max, waitMs)
      : this.#receive(max, waitMs);
  }

  async #receiveFromSnapshot(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const received = new AbortController();
    void this.#answerWhenEmpty(received.signal);
    try {
      return await this.#receive(max, waitMs);
    } finally {
      received.abort();
    }
  }

  /** Silence has two causes: the broker is slow, or another worker took the rest. A count shows which. */
  async #answerWhenEmpty(received: AbortSignal): Promise<void> {
    const { connections: { context: { clock } }, countReady } = this.#setup;
    for (;;) {
      await clock.sleep(SNAPSHOT_INTERVAL_MS, received);
      if (received.aborted) return;
      // A failed count proves nothing.
      if (await countReady().catch(() => 1) > 0) continue;
      // A message in transit is not in the count.
      await this.#connection.current?.roundTrip();
      if (!received.aborted) this.#window.answerAll();
    }
  }

  async #receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const { receiving } = this.#setup.options;
    if (this.#closed) throw closedError(this.#doing, "the subscription is closed");
    const wanted = Math.min(max, this.#left);
    if (receiving.aborted || wanted <= 0) return [];
    const consumer = this.#connection.current ??
      await unlessAborted(this.#connection.open(), receiving, () => undefined);
    if (consumer === undefined || receiving.aborted || this.#closed) return [];
    const ready = this.#window.take(wanted);
    if (ready.length > 0) return this.#deliver(ready);
    const arrival = this.#window.wait(wanted, waitMs <= 0 ? MIN_WAIT_MS : waitMs);
    // Permits equal free handler slots, so that no message waits here while another worker is idle.
    const missing = Math.min(this.#window.wanted, this.#left) - consumer.permits -
      this.#window.length;
    if (missing > 0) consumer.permit(missing);
    const messages = await arrival;
    return consumer === this.#connection.current ? this.#deliver(messages) : [];
  }

  settle(batch: readonly SettleEntry[]): readonly Promise<SettleResult>[] {
    return settleEach(batch, (delivery, settlement) => this.#settle(delivery, settlement));
  }

  async close({ signal }: SignalOptions = {}): Promise<void> {
    this.#closing ??= this.#close();
    // The signal of a later call also ends the wait of the first one.
    await unlessAborted(this.#closing, signal, () => this.#ended.abort());
    await this.#closing;
  }

  get #closed(): boolean {
    return this.#closing !== undefined;
  }

  async #close(): Promise<void> {
    const { options: { receiving }, onClose } = this.#setup;
    receiving.removeEventListener("abort", this.#stopReceiving);
    this.#stopReceiving();
    await Promise.allSettled(this.#writes);
    // The broker gives the unacknowledged messages to other consumers. Contract: P20.
    await this.#connection.close(this.#ended.signal);
    this.#ended.abort();
    this.#window.clear();
    this.#active.clear();
    await Promise.allSettled(this.#retained.values());
    onClose();
  }

  #deliver(messages: readonly PulsarReceived[]): readonly Delivery[] {
    const { queue, natives } = this.#setup;
    this.#left -= messages.length;
    return messages.map((received) => {
      const delivery = toDelivery(queue, received);
      this.#active.add(delivery);
      natives.set(delivery, received);
      return delivery;
    });
  }

  /** The broker redelivers the messages of a lost consumer, so their settlements are dropped. */
  #lost(cause: Error): void {
    const deliveries = [...this.#active, ...this.#replacing];
    this.#active.clear();
    this.#replacing.clear();
    this.#window.clear();
    for (const delivery of deliveries) this.#setup.options.lost(delivery, cause);
    this.#window.answerAll(connectionError(this.#doing, cause));
  }

  async #settle(delivery: Delivery, settlement: Settlement): Promise<SettleResult> {
    if (this.#closed) {
      throw closedError(`settle a message of '${delivery.queue}'`, "the subscription is closed");
    }
    if (!this.#active.delete(delivery)) return "expired";
    const received = this.#setup.natives.get(delivery)!;
    switch (settlement.kind) {
      case "ack":
        return this.#acknowledge(received);
      case "leave":
        return "settled";
      case "return":
      case "deadLetterNatively":
        return this.#return(received);
      case "retry": {
        const { body, attempts, delayMs } = settlement;
        const copy = toMessage({ body, from: delivery, delayMs }, received, attempts);
        return await this.#replace(delivery, received, delivery.queue, copy);
      }
      case "release": {
        const { delayMs } = settlement;
        const copy = toMessage({ body: delivery.body, from: delivery, delayMs }, received);
        return await this.#replace(delivery, received, delivery.queue, copy);
      }
      case "deadLetter": {
        const { record: body, queue, reason } = settlement;
        const from: Delivery = { ...delivery, headers: recordHeaders(delivery.headers) };
        // A gated record keeps the version that it was rejected for. Contract: G25, P16.
        const record = toMessage(
          { body, from, ...(reason === "gated" && { verbatim: true }) },
          received,
        );
        return await this.#replace(delivery, received, queue, record);
      }
    }
  }

  #acknowledge(received: PulsarReceived): "settled" {
    this.#connection.current?.acknowledge(received);
    this.#window.release(received);
    return "settled";
  }

  /** Contract: P17. */
  #return(received: PulsarReceived): "settled" {
    const { options, context: { clock } } = this.#setup.connections;
    const consumer = this.#connection.current;
    if (isShared(options.subscriptionType)) {
      consumer?.negativeAcknowledge(received);
      this.#window.release(received);
      return "settled";
    }
    // On Exclusive and Failover a negative acknowledgement redelivers every unacknowledged message, also
    // those of running handlers. So the subscription redelivers this one itself.
    void clock.sleep(REDELIVERY_DELAY_MS, this.#ended.signal).then(() => {
      if (this.#connection.current === consumer) this.#window.putBack(received);
    });
    return "settled";
  }

  /** Writes a retry copy or a record, then acknowledges the original. Contract: G36, P11, P13, P14. */
  async #replace(
    delivery: Delivery,
    received: PulsarReceived,
    queue: string,
    message: PulsarOutgoing,
  ): Promise<SettleResult> {
    const { connections: { context: { clock } }, publisher } = this.#setup;
    const isRecord = queue !== delivery.queue;
    const write = withTimeout(WRITE_TIMEOUT_MS, clock, this.#ended.signal, async (over) => {
      if (isRecord) await unlessAborted(this.#retain(queue), over);
      const [outcome] = await publisher.publish(queue, [message], over);
      if (outcome!.status !== "confirmed") throw outcome!.error;
    });
    this.#replacing.add(delivery);
    this.#writes.add(write);
    try {
      await write;
    } catch (cause) {
      if (this.#replacing.delete(delivery)) this.#active.add(delivery);
      const what = isRecord ? "a record" : "the copy of a message";
      throw new SettleWriteError(`Cannot write ${what} to '${queue}': ${messageOf(cause)}`, {
        cause,
      });
    } finally {
      this.#writes.delete(write);
    }
    // When the consumer was lost meanwhile, the broker redelivers the original beside the copy.
    return this.#replacing.delete(delivery) ? this.#acknowledge(received) : "expired";
  }

  /** Creates the subscription of a dead-letter queue once. Without one the broker drops the records. */
  #retain(queue: string): Promise<void> {
    const created = this.#retained.get(queue) ?? this.#createSubscription(queue).catch((error) => {
      this.#retained.delete(queue);
      throw error;
    });
    this.#retained.set(queue, created);
    return created;
  }

  async #createSubscription(queue: string): Promise<void> {
    const { connections } = this.#setup;
    const { adapter, options, context } = connections;
    const setup = {
      ...options,
      topic: Topic.of(queue, options),
      initialPosition: "earliest",
      receiverQueueSize: 1,
      arrived: (): void => {},
    } as const;
    const connection = connections.create(
      `subscribe to '${queue}'`,
      (dial) => adapter.openConsumer(setup, dial),
      () => {},
    );
    try {
      await unlessAborted(connection.open(), this.#ended.signal);
    } catch (error) {
      // A conflict with another consumer proves that the subscription exists.
      if (statusOf(error) === CONFLICT) return;
      if (statusOf(error) !== FORBIDDEN) throw error;
      const message = `the role may not subscribe to '${queue}'; the broker drops its records ` +
        "unless it has a subscription or a retention policy";
      context.emit({ type: "warning", code: "retention", message });
    } finally {
      await connection.close(this.#ended.signal);
    }
  }
}
