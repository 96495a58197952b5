/**
 * The Pulsar subscription receives and settles the messages of one queue.
 *
 * @module
 */

import {
  closedError,
  type Delivery,
  firstOf,
  isTooLargeError,
  messageOf,
  outgoingRecord,
  settleEach,
  type SettleEntry,
  type Settlement,
  type SettleResult,
  SettleWriteError,
  type SignalOptions,
  type SubscribeOptions,
  type Subscription,
  withTimeout,
} from "@bq/core/transport";
import { BatchFinisher } from "./batch_finisher.ts";
import { Batches, type SettledMembers } from "./batches.ts";
import { type Consumer, REDELIVERY_DELAY_MS } from "./client.ts";
import type { Connection, Connections } from "./connection.ts";
import { DeadLetterQueues } from "./dead_letter_queues.ts";
import { connectionError } from "./errors.ts";
import { Flow, receiverQueueOf } from "./flow.ts";
import {
  addressed,
  type Addressee,
  isForAnother,
  type PulsarOutgoing,
  type PulsarReceived,
  toDelivery,
  toMessage,
} from "./message.ts";
import { withoutPartition } from "./policy.ts";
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
  readonly #flow: Flow;
  /** The unsettled deliveries, with the time of each. */
  readonly #active: Map<Delivery, number> = new Map();
  /** Deliveries that went back to their place with an earlier one of their key. */
  readonly #takenBack: WeakSet<Delivery> = new WeakSet();
  /** Deliveries that are acknowledged as soon as their write is confirmed. */
  readonly #replacing: Set<Delivery> = new Set();
  readonly #writes: Set<Promise<unknown>> = new Set();
  readonly #deadLetterQueues: DeadLetterQueues;
  readonly #addressee: Addressee;
  readonly #batches: Batches;
  readonly #finisher: BatchFinisher;
  readonly #stopReceiving = (): void => this.#window.answerAll();
  /** Aborted when every wait has to end. */
  readonly #ended: AbortController = new AbortController();
  #left: number;
  /** Number of messages that have arrived, and of those that were acknowledged without a delivery. */
  #arrivals = 0;
  #skipped = 0;
  /** The number of arrivals when a silence was last found to be no stall. */
  #silentAt = -1;
  #closing: Promise<void> | undefined;

  constructor(setup: SubscriptionSetup) {
    const { queue, connections } = setup;
    const { adapter, options, context } = connections;
    const topic = Topic.of(queue, options);
    const arrived = (received: PulsarReceived): void => this.#arrived(received);
    this.#setup = setup;
    this.#addressee = { topic: withoutPartition(topic.name), subscription: options.subscription };
    this.#batches = new Batches(setup.settledMembers);
    this.#finisher = new BatchFinisher(
      this.#batches,
      context.clock,
      this.#ended.signal,
      this.#ordered ? undefined : (rest, signal) => {
        const copies = rest.map((one) => this.#own({ ...one, deliverAfterMs: undefined }));
        return setup.publisher.publish(queue, copies, signal);
      },
    );
    this.#deadLetterQueues = new DeadLetterQueues(connections, this.#ended.signal);
    this.#doing = `receive from '${queue}'`;
    this.#left = setup.maxDeliveries;
    const keeper = !this.#ordered ? "nobody" : setup.options.keepsOrder ? "subscriber" : "window";
    const deliver = (received: PulsarReceived): Delivery =>
      this.#deliver(received, keeper === "subscriber");
    const receiverQueueSize = options.receiverQueueSize ?? receiverQueueOf(setup.options.prefetch);
    this.#window = new ReceiveWindow(context.clock, keeper, deliver);
    this.#flow = new Flow(receiverQueueSize);
    this.#connection = connections.create(
      this.#doing,
      (dial) => adapter.openConsumer({ ...options, receiverQueueSize, topic, arrived }, dial),
      (cause) => this.#lost(cause),
    );
    setup.options.receiving.addEventListener("abort", this.#stopReceiving, { once: true });
  }

  get lookAhead(): number {
    return this.#flow.lookAhead;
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
      await firstOf(this.#connection.open(), receiving, () => undefined);
    if (consumer === undefined || receiving.aborted || this.#closed) return [];
    const ready = this.#window.take(wanted);
    if (ready.length === 0) {
      return await this.#wait(consumer, wanted, waitMs <= 0 ? MIN_WAIT_MS : waitMs);
    }
    this.#permit();
    return ready;
  }

  /** Waits for messages. An empty answer ends `consume()`, so a stall or a run of skipped messages gives none. */
  async #wait(consumer: Consumer, max: number, waitMs: number): Promise<readonly Delivery[]> {
    const { options: { receiving }, connections: { context: { clock } } } = this.#setup;
    const untilMs = clock.elapsed() + waitMs + MAX_OVERTIME_MS;
    const goesOn = (): boolean => !receiving.aborted && !this.#closed && clock.elapsed() < untilMs;
    for (let ms = waitMs;; ms = Math.min(ms, 4 * MIN_WAIT_MS)) {
      const skipped = this.#skipped;
      const arrival = this.#window.wait(max, ms);
      this.#permit();
      const deliveries = await arrival;
      if (deliveries.length > 0 || !goesOn()) return deliveries;
      // One check for each silence is enough; later ones are the consumer's own.
      const arrivals = this.#arrivals;
      const again = skipped < this.#skipped || this.#silentAt !== arrivals &&
          await firstOf(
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

  #permit(): void {
    const consumer = this.#connection.current;
    if (consumer === undefined || this.#setup.options.receiving.aborted || this.#closed) return;
    const missing = this.#flow.missing(this.#window, consumer.permits, this.#left);
    if (missing > 0) consumer.permit(missing);
  }

  #arrived(received: PulsarReceived): void {
    this.#arrivals++;
    this.#flow.arrived(received.payload.length);
    // The size of a snapshot counts a batch as one message.
    if (received.batch?.index === 0) this.#left += received.batch.size - 1;
    if (this.#batches.arrived(received) || isForAnother(received, this.#addressee)) {
      this.#skipped++;
      this.#acknowledge(received);
    } else this.#window.push(received);
    this.#permit();
    this.#finisher.arrived();
  }

  settle(batch: readonly SettleEntry[]): readonly Promise<SettleResult>[] {
    return settleEach(batch, (delivery, settlement) => this.#settle(delivery, settlement));
  }

  async close({ signal }: SignalOptions = {}): Promise<void> {
    this.#closing ??= this.#close();
    // The signal of a later call also ends the wait of the first one.
    await firstOf(this.#closing, signal, () => this.#ended.abort());
    await this.#closing;
  }

  get #closed(): boolean {
    return this.#closing !== undefined;
  }

  get #ordered(): boolean {
    return this.#setup.connections.options.subscriptionType !== "Shared";
  }

  async #close(): Promise<void> {
    const { options: { receiving }, onClose } = this.#setup;
    receiving.removeEventListener("abort", this.#stopReceiving);
    this.#stopReceiving();
    await Promise.allSettled(this.#writes);
    await this.#finisher.finish(this.#connection, "all");
    // The broker gives the unacknowledged messages to other consumers. Contract: P20.
    await this.#connection.close(this.#ended.signal);
    this.#ended.abort();
    this.#window.clear();
    this.#active.clear();
    await this.#deadLetterQueues.idle();
    onClose();
  }

  #deliver(received: PulsarReceived, inUnit: boolean): Delivery {
    const { queue, natives, connections } = this.#setup;
    const delivery = toDelivery(queue, received, inUnit);
    this.#left--;
    this.#active.set(delivery, connections.context.clock.elapsed());
    natives.set(delivery, received);
    if (received.batch !== undefined) this.#batches.delivered(received);
    return delivery;
  }

  /** The broker redelivers the messages of a lost consumer, so their settlements are dropped. */
  #lost(cause: Error): void {
    const deliveries = [...this.#active.keys(), ...this.#replacing];
    // The newest goes first, so that none of them becomes the first of its key in the worker.
    if (this.#ordered) deliveries.reverse();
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
    const { natives, options: { receiving }, connections: { context: { clock } } } = this.#setup;
    const deliveredAtMs = this.#active.get(delivery);
    if (deliveredAtMs === undefined) {
      const goesBack = settlement.kind === "return" || settlement.kind === "leave";
      return goesBack && receiving.aborted && this.#takenBack.delete(delivery)
        ? "settled"
        : "expired";
    }
    this.#active.delete(delivery);
    const received = natives.get(delivery)!;
    switch (settlement.kind) {
      case "ack":
        this.#flow.acknowledged(clock.elapsed() - deliveredAtMs);
        return this.#finish(received);
      case "leave":
        if (this.#ordered) this.#takeBack(received);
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
        // A gated record keeps the version that it was rejected for. Contract: G25, P16.
        const record = toMessage(outgoingRecord(delivery, settlement), received);
        return await this.#replace(delivery, received, settlement.queue, record);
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
    return this.#finisher.finish(this.#connection, "undelivered").then(() => "settled");
  }

  /** Contract: P17. */
  #return(received: PulsarReceived): "settled" {
    const { options, context: { clock } } = this.#setup.connections;
    const consumer = this.#connection.current;
    if (!this.#ordered) {
      consumer?.negativeAcknowledge(received);
      return "settled";
    }
    // After a negative acknowledgement later messages of the key would pass this one, and on Exclusive and Failover
    // the broker would also redeliver those of running handlers. So the subscription redelivers it, and counts
    // that where the broker would.
    const counted = options.subscriptionType === "KeyShared" ? 1 : 0;
    this.#takeBack(received, { ...received, redeliveryCount: received.redeliveryCount + counted });
    void clock.sleep(REDELIVERY_DELAY_MS, this.#ended.signal).then(() => {
      if (this.#connection.current === consumer) this.#window.resume(received.key);
    });
    return "settled";
  }

  /** Puts a message back in its place. The later deliveries of its key must not run before it, so they are lost. */
  #takeBack(received: PulsarReceived, again?: PulsarReceived): void {
    const later = this.#window.takeBack(received, again);
    if (later.length === 0) return;
    const cause = new Error("an earlier message of its key was returned");
    for (const delivery of later) {
      this.#active.delete(delivery);
      this.#replacing.delete(delivery);
      this.#takenBack.add(delivery);
      this.#setup.options.lost(delivery, cause);
    }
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
      if (isRecord) await firstOf(this.#deadLetterQueues.retain(queue), over);
      const [outcome] = await publisher.publish(queue, [message], over);
      if (outcome!.status !== "confirmed") throw outcome!.error;
    });
    this.#replacing.add(delivery);
    this.#writes.add(write);
    try {
      await write;
    } catch (cause) {
      if (this.#replacing.delete(delivery)) this.#active.set(delivery, clock.elapsed());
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
