/**
 * Receives and settles the messages of one Pulsar topic.
 *
 * @module
 */

import {
  type Book,
  type BookEntry,
  type Clock,
  type Delivery,
  firstOf,
  outgoingRecord,
  type SettleResult,
  type Source,
  type SourceSettlement,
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
/** A receive that meets only stalls and skipped messages goes on for at most this many milliseconds. */
const MAX_OVERTIME_MS = 10_000;

/** The arguments of a {@linkcode PulsarSource}. */
export interface SourceSetup {
  readonly connections: Connections;
  readonly publisher: Publisher;
  /** The size of a snapshot, or Infinity. */
  readonly size: number;
  /** Counts the messages that wait on the broker. */
  countReady(): Promise<number>;
  /** The native message of each delivery, for a publish that continues a delivery. */
  readonly natives: WeakMap<Delivery, PulsarReceived>;
  readonly settledMembers: SettledMembers;
}

/** A delivered message, and the time of its delivery. */
export interface Arrival {
  readonly received: PulsarReceived;
  readonly atMs: number;
}

/** The source of one queue. It survives reconnects. */
export class PulsarSource implements Source<Arrival> {
  readonly maxConcurrentReceives: number = MAX_CONCURRENT_RECEIVES;
  readonly #book: Book<Arrival>;
  readonly #setup: SourceSetup;
  readonly #clock: Clock;
  readonly #ordered: boolean;
  readonly #doing: string;
  readonly #connection: Connection<Consumer>;
  readonly #window: ReceiveWindow;
  readonly #flow: Flow;
  readonly #deadLetterQueues: DeadLetterQueues;
  readonly #addressee: Addressee;
  readonly #batches: Batches;
  readonly #finisher: BatchFinisher;
  readonly #afterSettles: (() => void)[] = [];
  /** Messages that are left of a snapshot. The number grows when one of them turns out to be a batch. */
  #left: number;
  /** Number of messages that have arrived, and of those that were acknowledged without a delivery. */
  #arrivals = 0;
  #skipped = 0;
  /** The number of arrivals when a silence was last found to be no stall. */
  #silentAt = -1;

  constructor(book: Book<Arrival>, setup: SourceSetup) {
    const { connections, publisher } = this.#setup = setup;
    const { adapter, options, context: { clock } } = connections;
    const { queue, ended, options: { keepsOrder, prefetch } } = this.#book = book;
    const topic = Topic.of(queue, options);
    this.#clock = clock;
    this.#ordered = options.subscriptionType !== "Shared";
    this.#addressee = { topic: withoutPartition(topic.name), subscription: options.subscription };
    this.#batches = new Batches(setup.settledMembers);
    this.#finisher = new BatchFinisher(
      this.#batches,
      clock,
      ended,
      this.#ordered ? undefined : (rest, signal) => {
        const copies = rest.map((one) => this.#own({ ...one, deliverAfterMs: undefined }));
        return publisher.publish(queue, copies, signal);
      },
    );
    this.#deadLetterQueues = new DeadLetterQueues(connections, ended);
    this.#doing = `receive from '${queue}'`;
    this.#left = setup.size;
    const keeper = !this.#ordered ? "nobody" : keepsOrder ? "subscriber" : "window";
    const deliver = (received: PulsarReceived): Delivery =>
      this.#deliver(received, keeper === "subscriber");
    const arrived = (received: PulsarReceived): void => this.#arrived(received);
    const receiverQueueSize = options.receiverQueueSize ?? receiverQueueOf(prefetch);
    this.#window = new ReceiveWindow(clock, keeper, deliver);
    this.#flow = new Flow(receiverQueueSize);
    this.#connection = connections.create(
      this.#doing,
      (dial) => adapter.openConsumer({ ...options, receiverQueueSize, topic, arrived }, dial),
      (cause) => this.#lost(cause),
    );
  }

  get lookAhead(): number {
    return this.#flow.lookAhead;
  }

  /** Opens the consumer. */
  async open(): Promise<void> {
    await firstOf(this.#connection.open(), this.#book.ended);
  }

  receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    return this.#book.options.snapshot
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
    for (;;) {
      await this.#clock.sleep(SNAPSHOT_INTERVAL_MS, received);
      if (received.aborted) return;
      // A failed count proves nothing.
      if (await this.#setup.countReady().catch(() => 1) > 0) continue;
      // A message in transit is not in the count.
      await this.#connection.current?.roundTrip();
      if (!received.aborted) this.#window.answerAll();
    }
  }

  async #receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const { stopped } = this.#book;
    const wanted = Math.min(max, this.#left);
    if (wanted <= 0) return [];
    const consumer = this.#connection.current ??
      await firstOf(this.#connection.open(), stopped, () => undefined);
    if (consumer === undefined || stopped.aborted) return [];
    const ready = this.#window.take(wanted);
    if (ready.length === 0) {
      return await this.#wait(consumer, wanted, waitMs <= 0 ? MIN_WAIT_MS : waitMs);
    }
    this.#permit();
    return ready;
  }

  /** Waits for messages. An empty answer ends `consume()`, so a stall or a run of skipped messages gives none. */
  async #wait(consumer: Consumer, max: number, waitMs: number): Promise<readonly Delivery[]> {
    const [{ stopped }, clock] = [this.#book, this.#clock];
    const untilMs = clock.elapsed() + waitMs + MAX_OVERTIME_MS;
    const goesOn = (): boolean => !stopped.aborted && clock.elapsed() < untilMs;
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
            stopped,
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
    if (consumer === undefined || this.#book.stopped.aborted) return;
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

  settle(
    entry: BookEntry<Arrival>,
    settlement: SourceSettlement,
  ): SettleResult | Promise<SettleResult> {
    const { delivery: from, handle: { received, atMs } } = entry;
    switch (settlement.kind) {
      case "ack":
        this.#flow.acknowledged(this.#clock.elapsed() - atMs);
        return this.#finish(received);
      case "return":
        return this.#return(received);
      case "retry": {
        const { body, attempts, delayMs } = settlement;
        const copy = toMessage({ body, from, delayMs }, received, attempts);
        return this.#replace(entry, from.queue, this.#own(copy));
      }
      case "release": {
        const copy = toMessage({ body: from.body, from, delayMs: settlement.delayMs }, received);
        return this.#replace(entry, from.queue, this.#own(copy));
      }
      case "deadLetter": {
        // A gated record keeps the version that it was rejected for. Contract: G25, P16.
        const record = toMessage(outgoingRecord(from, settlement), received);
        return this.#replace(entry, settlement.queue, record);
      }
    }
  }

  /** The broker's own dead-letter policy counts returns. */
  deadLetterNatively({ handle }: BookEntry<Arrival>): SettleResult {
    return this.#return(handle.received);
  }

  flush(): void {
    for (const step of this.#afterSettles.splice(0)) step();
  }

  forget({ received }: Arrival): void {
    if (this.#ordered) this.#takeBack(received);
  }

  /** When the consumer closes, the broker gives its unacknowledged messages to others. Contract: P20. */
  giveBack(): void {}

  stop(): void {
    this.#window.answerAll();
  }

  async close(): Promise<void> {
    await this.#finisher.finish(this.#connection, "all");
    await this.#connection.close(this.#book.ended);
    this.#window.clear();
  }

  #deliver(received: PulsarReceived, inUnit: boolean): Delivery {
    const delivery = toDelivery(this.#book.queue, received, inUnit);
    this.#left--;
    this.#setup.natives.set(delivery, received);
    if (received.batch !== undefined) this.#batches.delivered(received);
    return this.#book.enter(delivery, { received, atMs: this.#clock.elapsed() });
  }

  /** The broker redelivers the messages of a lost consumer, so their settlements are dropped. */
  #lost(cause: Error): void {
    this.#batches.clear();
    this.#silentAt = -1;
    this.#window.clear();
    this.#book.lose(cause);
    this.#window.answerAll(connectionError(this.#doing, cause));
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
    if (received.batch === undefined || !this.#book.stopped.aborted) return "settled";
    return this.#finisher.finish(this.#connection, "undelivered").then(() => "settled");
  }

  /** Contract: P17. */
  #return(received: PulsarReceived): "settled" {
    const consumer = this.#connection.current;
    if (!this.#ordered) {
      consumer?.negativeAcknowledge(received);
      return "settled";
    }
    // After a negative acknowledgement later messages of the key would pass this one, and on Exclusive and Failover
    // the broker would also redeliver those of running handlers. So the subscription redelivers it, and counts
    // that where the broker would.
    const counted = this.#setup.connections.options.subscriptionType === "KeyShared" ? 1 : 0;
    this.#takeBack(received, { ...received, redeliveryCount: received.redeliveryCount + counted });
    void this.#clock.sleep(REDELIVERY_DELAY_MS, this.#book.ended).then(() => {
      if (this.#connection.current === consumer) this.#window.resume(received.key);
    });
    return "settled";
  }

  /** Puts a message back in its place. The later deliveries of its key must not run before it, so they are lost. */
  #takeBack(received: PulsarReceived, again?: PulsarReceived): void {
    const takeBack = (): void => {
      const later = new Set(this.#window.takeBack(received, again));
      if (later.size === 0) return;
      const cause = new Error("an earlier message of its key was returned");
      this.#book.lose(cause, (one) => later.has(one.received));
    };
    // A worker that stops returns all deliveries of a key in one call. They are settled first, and so are not lost.
    if (this.#book.stopped.aborted) this.#afterSettles.push(takeBack);
    else takeBack();
  }

  /** Writes a retry copy or a record, then acknowledges the original. Contract: G36, P11, P13, P14. */
  async #replace(
    entry: BookEntry<Arrival>,
    queue: string,
    message: PulsarOutgoing,
  ): Promise<SettleResult> {
    const { publisher } = this.#setup;
    const written = await this.#book.write(entry, queue, async (over) => {
      if (queue !== this.#book.queue) {
        publisher.subscribes(queue);
        await firstOf(this.#deadLetterQueues.retain(queue), over);
      }
      return await publisher.publish(queue, [message], over);
    });
    // When the consumer was lost meanwhile, the broker redelivers the original beside the copy.
    return written ? this.#finish(entry.handle.received) : "expired";
  }
}
