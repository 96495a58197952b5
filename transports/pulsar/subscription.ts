/**
 * The Pulsar subscription receives and settles the messages of one queue.
 *
 * @module
 */

import {
  closedError,
  type Delivery,
  isTooLargeError,
  messageOf,
  recordHeaders,
  settledWithin,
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
import { Batches, type SettledMembers } from "./batches.ts";
import { type Consumer, REDELIVERY_DELAY_MS } from "./client.ts";
import type { Connection, Connections } from "./connection.ts";
import { DeadLetterQueues } from "./dead_letter_queues.ts";
import { connectionError } from "./errors.ts";
import {
  addressed,
  type Addressee,
  isForAnother,
  type PulsarOutgoing,
  type PulsarReceived,
  toDelivery,
  toMessage,
} from "./message.ts";
import { isShared, withoutPartition } from "./policy.ts";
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
/** A receive that meets only stalls and skipped messages goes on for at most this many milliseconds. */
const MAX_OVERTIME_MS = 10_000;
/** The rest of a batch counts as complete after this many milliseconds without a message. */
const BATCH_QUIET_MS = 2_000;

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
  readonly settledMembers: SettledMembers;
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
  /** Messages of batches that were handed to the worker. */
  readonly #delivered: WeakSet<PulsarReceived> = new WeakSet();
  /** Deliveries that are acknowledged as soon as their write is confirmed. */
  readonly #replacing: Set<Delivery> = new Set();
  readonly #writes: Set<Promise<unknown>> = new Set();
  readonly #deadLetterQueues: DeadLetterQueues;
  readonly #addressee: Addressee;
  readonly #batches: Batches;
  readonly #stopReceiving = (): void => this.#window.answerAll();
  /** Aborted when every wait has to end. */
  readonly #ended: AbortController = new AbortController();
  #left: number;
  /** Number of messages that have arrived, and of those that were acknowledged without a delivery. */
  #arrivals = 0;
  #skipped = 0;
  /** The number of arrivals when a silence was last found to be no stall. */
  #silentAt = -1;
  #onArrival: (() => void) | undefined;
  #finishingBatches: Promise<void> = Promise.resolve();
  #closing: Promise<void> | undefined;

  constructor(setup: SubscriptionSetup) {
    const { queue, connections } = setup;
    const { adapter, options, context } = connections;
    const topic = Topic.of(queue, options);
    const arrived = (received: PulsarReceived): void => this.#arrived(received);
    this.#setup = setup;
    this.#addressee = { topic: withoutPartition(topic.name), subscription: options.subscription };
    this.#batches = new Batches(setup.settledMembers);
    this.#deadLetterQueues = new DeadLetterQueues(connections, this.#ended.signal);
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
    const messages = await this.#wait(consumer, wanted, waitMs <= 0 ? MIN_WAIT_MS : waitMs);
    return consumer === this.#connection.current ? this.#deliver(messages) : [];
  }

  /** Waits for messages. An empty answer ends `consume()`, so a stall or a run of skipped messages gives none. */
  async #wait(consumer: Consumer, max: number, waitMs: number): Promise<readonly PulsarReceived[]> {
    const { options: { receiving }, connections: { context: { clock } } } = this.#setup;
    const untilMs = clock.elapsed() + waitMs + MAX_OVERTIME_MS;
    const goesOn = (): boolean => !receiving.aborted && !this.#closed && clock.elapsed() < untilMs;
    for (let ms = waitMs;; ms = Math.min(ms, 4 * MIN_WAIT_MS)) {
      const skipped = this.#skipped;
      const arrival = this.#window.wait(max, ms);
      this.#permit();
      const messages = await arrival;
      if (messages.length > 0 || !goesOn()) return messages;
      // One check for each silence is enough; later ones are the consumer's own.
      const arrivals = this.#arrivals;
      const again = skipped < this.#skipped || this.#silentAt !== arrivals &&
          await unlessAborted(
            consumer.unstall?.() ?? Promise.resolve(false),
            receiving,
            () => false,
          );
      if (!goesOn()) return [];
      if (consumer !== this.#connection.current) {
        throw connectionError(this.#doing, new Error("the consumer was lost"));
      }
      const late = this.#window.take(max);
      if (late.length > 0) return late;
      if (again) continue;
      this.#silentAt = arrivals;
      return [];
    }
  }

  /** Permits equal free handler slots, so that no message waits here while another worker is idle. */
  #permit(): void {
    const consumer = this.#connection.current;
    if (consumer === undefined) return;
    const wanted = Math.min(this.#window.wanted, this.#left) - this.#window.length;
    if (wanted > Math.max(0, consumer.permits)) consumer.permit(wanted - consumer.permits);
  }

  #arrived(received: PulsarReceived): void {
    this.#arrivals++;
    // The size of a snapshot counts a batch as one message.
    if (received.batch?.index === 0) this.#left += received.batch.size - 1;
    if (this.#batches.arrived(received) || isForAnother(received, this.#addressee)) {
      this.#skipped++;
      this.#acknowledge(received);
      this.#permit();
    } else this.#window.push(received);
    this.#onArrival?.();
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
    await this.#finishBatches(() => true);
    // The broker gives the unacknowledged messages to other consumers. Contract: P20.
    await this.#connection.close(this.#ended.signal);
    this.#ended.abort();
    this.#window.clear();
    this.#active.clear();
    await this.#deadLetterQueues.idle();
    onClose();
  }

  #deliver(messages: readonly PulsarReceived[]): readonly Delivery[] {
    const { queue, natives } = this.#setup;
    this.#left -= messages.length;
    return messages.map((received) => {
      const delivery = toDelivery(queue, received);
      this.#active.add(delivery);
      natives.set(delivery, received);
      if (received.batch !== undefined) this.#delivered.add(received);
      return delivery;
    });
  }

  /** The broker redelivers the messages of a lost consumer, so their settlements are dropped. */
  #lost(cause: Error): void {
    const deliveries = [...this.#active, ...this.#replacing];
    this.#active.clear();
    this.#replacing.clear();
    this.#batches.clear();
    this.#silentAt = -1;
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
        return this.#finish(received);
      case "leave":
        return "settled";
      case "return":
      case "deadLetterNatively":
        return this.#return(received);
      case "retry": {
        const { body, attempts, delayMs } = settlement;
        const copy = toMessage({ body, from: delivery, delayMs }, received, attempts);
        return await this.#replace(delivery, received, delivery.queue, this.#own(copy));
      }
      case "release": {
        const { delayMs } = settlement;
        const copy = toMessage({ body: delivery.body, from: delivery, delayMs }, received);
        return await this.#replace(delivery, received, delivery.queue, this.#own(copy));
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

  #own(copy: PulsarOutgoing): PulsarOutgoing {
    return addressed(copy, this.#addressee);
  }

  #acknowledge(received: PulsarReceived): void {
    this.#connection.current?.acknowledge(received);
    this.#batches.acknowledged(received);
  }

  /** Acknowledges a delivery. A stopping worker waits longer for a settle than for the close, so batches end here. */
  #finish(received: PulsarReceived): "settled" | Promise<"settled"> {
    this.#acknowledge(received);
    this.#window.release(received);
    if (received.batch === undefined || !this.#setup.options.receiving.aborted) return "settled";
    return this.#finishBatches((rest) => !this.#delivered.has(rest)).then(() => "settled");
  }

  /**
   * Ends the batches that are partly settled, so that their handled messages do not run again. It copies
   * the other messages to the end of the topic, except where that would change an order. After a failure the
   * broker redelivers the batch. Contract: P20a.
   */
  #finishBatches(mayCopy: (rest: PulsarReceived) => boolean): Promise<void> {
    const { queue, publisher, connections: { options, context: { clock } } } = this.#setup;
    const finish = async (over: AbortSignal): Promise<void> => {
      const consumer = this.#connection.current;
      if (consumer === undefined) return;
      await this.#receiveRestOfBatches(consumer, over);
      const rest = options.subscriptionType === "Shared" ? this.#batches.rest.filter(mayCopy) : [];
      if (rest.length === 0 || over.aborted) return;
      const copies = rest.map((one) => this.#own({ ...one, deliverAfterMs: undefined }));
      const outcomes = await publisher.publish(queue, copies, over);
      if (consumer !== this.#connection.current) return;
      rest.forEach((one, at) => outcomes[at]!.status === "confirmed" && this.#acknowledge(one));
    };
    return this.#finishingBatches = this.#finishingBatches.then(async () => {
      if (this.#batches.awaited === 0 && this.#batches.rest.length === 0) return;
      await withTimeout(WRITE_TIMEOUT_MS, clock, this.#ended.signal, finish);
    });
  }

  async #receiveRestOfBatches(consumer: Consumer, over: AbortSignal): Promise<void> {
    const { clock } = this.#setup.connections.context;
    while (this.#batches.awaited > 0 && !over.aborted) {
      const before = this.#arrivals;
      const arrival = new Promise<void>((resolve) => this.#onArrival = resolve);
      const missing = this.#batches.awaited - consumer.permits;
      if (missing > 0) consumer.permit(missing);
      await settledWithin(unlessAborted(arrival, over, () => {}), BATCH_QUIET_MS, clock);
      if (this.#arrivals === before) return this.#batches.expectNoMore();
    }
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
    if (isRecord) publisher.subscribes(queue);
    const write = withTimeout(WRITE_TIMEOUT_MS, clock, this.#ended.signal, async (over) => {
      if (isRecord) await unlessAborted(this.#deadLetterQueues.retain(queue), over);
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
        tooLarge: isTooLargeError(cause),
      });
    } finally {
      this.#writes.delete(write);
    }
    // When the consumer was lost meanwhile, the broker redelivers the original beside the copy.
    return this.#replacing.delete(delivery) ? this.#finish(received) : "expired";
  }
}
