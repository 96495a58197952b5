/**
 * Receives and settles the messages of one Pulsar topic.
 *
 * @module
 */

import {
  AnswerOrder,
  type Book,
  type BookEntry,
  type Clock,
  type Delivery,
  firstOf,
  outgoingRecord,
  type SettleResult,
  sleep,
  type Source,
  type SourceSettlement,
  withOriginal,
  withTimeout,
} from "@bq/core/transport";
import type { Admin } from "./clients/admin_api.ts";
import { BatchFinisher } from "./receiving/batch_finisher.ts";
import { Batches, type SettledMembers } from "./receiving/batches.ts";
import type { Consumer } from "./client.ts";
import type { Connection, Connections } from "./connection.ts";
import { type CrashNotes, SLOW_LEAVE_TIMEOUT_MS } from "./receiving/crash_notes.ts";
import { DeadLetterQueues } from "./receiving/dead_letter_queues.ts";
import { connectionError } from "./errors.ts";
import type { Exceptions } from "./receiving/exceptions.ts";
import {
  fairPermitsOf,
  Flow,
  MAX_EARNED_PERMITS,
  OPEN_RECEIVER_QUEUE,
  receiverQueueOf,
} from "./receiving/flow.ts";
import { HandOver } from "./receiving/hand_over.ts";
import {
  addressed,
  type Addressee,
  type Arrival,
  hasDelay,
  isForAnother,
  originalOf,
  type PulsarOutgoing,
  type PulsarReceived,
  toDelivery,
  toMessage,
} from "./message.ts";
import { isShared, withoutPartition } from "./policy.ts";
import type { Publisher } from "./publisher.ts";
import { PartitionWatch } from "./receiving/partition_watch.ts";
import { Repeats } from "./receiving/repeats.ts";
import { Requeues } from "./receiving/requeues.ts";
import { queueOfTopic, Topic } from "./connecting/topics.ts";
import { ReceiveWindow } from "./receiving/window.ts";

/** While one receive waits, a second one asks for the handler slots that have become free. */
const MAX_CONCURRENT_RECEIVES = 2;
/** The broker does not report an empty queue, so a receive without a wait takes this many milliseconds. */
const MIN_WAIT_MS = 250;
/** Interval at which an idle snapshot asks the broker whether messages are left, in milliseconds. */
const SNAPSHOT_INTERVAL_MS = 2_000;
/** A receive that meets only stalls and skipped messages goes on for at most this many milliseconds. */
const MAX_OVERTIME_MS = 10_000;
/** Longest wait of a delivery for the notes of crashes, and of a close before and after its consumer, in milliseconds. */
const NOTES_TIMEOUT_MS = 2_000;
const LEAVE_TIMEOUT_MS = 600;
const CONFIRM_LEAVE_TIMEOUT_MS = 200;
/** Longest wait for the broker to drop a closed consumer, and the interval of the looks, in milliseconds. */
const GONE_TIMEOUT_MS = 5_000;
const GONE_INTERVAL_MS = 25;
/** A window that is this many messages wider than the handlers counts as open. */
const OPEN_FROM = 8;

/** The arguments of a {@linkcode PulsarSource}. */
export interface SourceSetup {
  readonly connections: Connections;
  readonly publisher: Publisher;
  readonly admin: Admin;
  readonly notes: CrashNotes;
  /** By queue, the name of the subscription that has closed last. */
  readonly lastClosed: Map<string, string>;
  /** The queues whose topic has shown no partitions. */
  readonly unpartitioned: Set<string>;
  /** The size of a snapshot, or Infinity. */
  readonly size: number;
  /** Counts the messages that wait on the broker. */
  countReady(): Promise<number>;
  /** The native message of each delivery, for a publish that continues a delivery. */
  readonly natives: WeakMap<Delivery, PulsarReceived>;
  readonly settledMembers: SettledMembers;
  readonly exceptions: Exceptions;
}

/** The source of one queue. It survives reconnects. */
export class PulsarSource implements Source<Arrival> {
  readonly maxConcurrentReceives: number = MAX_CONCURRENT_RECEIVES;
  readonly ordered: boolean;
  readonly #book: Book<Arrival>;
  readonly #setup: SourceSetup;
  readonly #clock: Clock;
  readonly #doing: string;
  readonly #connection: Connection<Consumer>;
  readonly #window: ReceiveWindow;
  readonly #flow: Flow;
  readonly #order: AnswerOrder = new AnswerOrder();
  readonly #topic: Topic;
  readonly #isNative: boolean;
  /** The beginning of the names of its consumers. */
  readonly #name: string;
  /** Absent without dead-lettering, because no count ends a loop then. */
  readonly #notes: CrashNotes | undefined;
  /** True or false where the receiver queue follows the window: whether it was made for an open one. */
  readonly #hasOpenQueue: boolean | undefined;
  readonly #requeues: Requeues;
  /** Absent where a copy would change an order that the subscriber relies on. */
  readonly #handOver: HandOver | undefined;
  #joining: Promise<void> | undefined;
  #size: number;
  readonly #deadLetterQueues: DeadLetterQueues;
  readonly #partitionWatch: PartitionWatch;
  readonly #addressee: Addressee;
  readonly #batches: Batches;
  readonly #repeats: Repeats = new Repeats();
  readonly #finisher: BatchFinisher;
  /** Messages that are left of a snapshot. The number grows when one of them turns out to be a batch. */
  #left: number;
  /** Number of messages that have arrived, and of those that were acknowledged without a delivery. */
  #arrivals = 0;
  #skipped = 0;
  #deliveries = 0;
  /** The number of arrivals when a silence was last found to be no stall. */
  #silentAt = -1;
  /** When the open consumer last acknowledged a message, by `Clock.elapsed`. */
  #acknowledgedAtMs = -Infinity;

  constructor(book: Book<Arrival>, setup: SourceSetup) {
    const { connections, publisher } = this.#setup = setup;
    const { adapter, options, context: { clock } } = connections;
    const { queue, ended } = this.#book = book;
    const { keepsOrder, prefetch, window = prefetch, mayWait, deadLetterQueue } = book.options;
    const topic = this.#topic = Topic.of(queue, options);
    const name = this.#name = setup.notes.newName();
    this.#notes = keepsOrder && deadLetterQueue !== undefined ? setup.notes : undefined;
    this.#size = window;
    this.#flow = new Flow(book.options.fair ? fairPermitsOf(prefetch) : Infinity);
    this.#clock = clock;
    this.ordered = options.subscriptionType !== "Shared";
    this.#addressee = { topic: withoutPartition(topic.name), subscription: options.subscription };
    this.#batches = new Batches(setup.settledMembers);
    this.#finisher = new BatchFinisher(
      this.#batches,
      clock,
      ended,
      this.ordered ? undefined : (rest, signal) => {
        const copies = rest.map((one) => this.#own({ ...one, deliverAfterMs: undefined }));
        return publisher.publish(queue, copies, signal);
      },
    );
    this.#deadLetterQueues = new DeadLetterQueues(connections, setup.admin, ended);
    this.#partitionWatch = new PartitionWatch(
      book,
      topic,
      setup,
      () => this.#deadLetterQueues.retain(queue),
    );
    this.#doing = `receive from '${queue}'`;
    this.#left = setup.size;
    const keeper = !this.ordered ? "nobody" : keepsOrder ? "subscriber" : "window";
    const deliver = (received: PulsarReceived): Delivery =>
      this.#order.made(this.#deliver(received, keeper === "subscriber"));
    const arrived = (received: PulsarReceived): void => this.#arrived(received);
    // The queue of the WebSocket service is beside the broker. That of a native client has to cover the distance.
    this.#isNative = (options.client ?? options.serviceUrl) !== undefined;
    const follows = this.#isNative && !this.ordered && !mayWait &&
      options.receiverQueueSize === undefined && prefetch < OPEN_RECEIVER_QUEUE;
    this.#hasOpenQueue = follows ? window >= prefetch + OPEN_FROM : undefined;
    const receiverQueueSize = options.receiverQueueSize ??
      (this.#hasOpenQueue ? OPEN_RECEIVER_QUEUE : receiverQueueOf(prefetch));
    this.#window = new ReceiveWindow(clock, keeper, deliver);
    this.#connection = connections.create(
      this.#doing,
      (dial) => adapter.openConsumer({ ...options, receiverQueueSize, topic, name, arrived }, dial),
      (cause) => this.#lost(cause),
    );
    this.#requeues = new Requeues(book, this.#window, this.#connection, connections);
    this.#handOver = !keepsOrder || this.ordered || book.options.ordersKeys
      ? undefined
      : this.#newHandOver();
  }

  get lookAhead(): number {
    return this.#flow.lookAhead;
  }

  /** Opens the consumer. */
  async open(): Promise<void> {
    await this.#awaitPredecessor();
    await firstOf(this.#connection.open(), this.#book.ended);
    void this.#partitionWatch.run();
  }

  /**
   * Enters the worker in the notes of crashes. The first receive waits for that, and not the start: a stop gives
   * up a start, and nothing would remove the name.
   */
  join(): void {
    const { stopped, options: { concurrency = 1 } } = this.#book;
    if (this.#notes === undefined || stopped.aborted) return;
    this.#joining = this.#noted(this.#notes.join(this.#name, concurrency))
      .then(() => void (this.#joining = undefined));
  }

  /** Permits and the receiver queue cannot be taken back. So where they no longer fit, the worker resubscribes. */
  resize(window: number): void {
    const { prefetch, fair, recall } = this.#book.options;
    const promised = (this.#connection.current?.permits ?? 0) + this.#window.length;
    // A fair worker keeps its consumer, because a replaced one would hold its receiver queue until its last job ends.
    const fairPermits = fair ? fairPermitsOf(prefetch) + MAX_EARNED_PERMITS : 0;
    const fitting = Math.max(2 * window + OPEN_FROM, fairPermits);
    const hoards = window < this.#size &&
      (promised > fitting || (this.#hasOpenQueue && window <= prefetch));
    const starves = this.#hasOpenQueue === false && window >= 2 * (prefetch + 2 * OPEN_FROM);
    if (window < this.#size) this.#flow.narrow();
    this.#size = window;
    if (hoards || starves) recall?.();
  }

  async runsAlone(
    { delivery: { crashes }, handle }: BookEntry<Arrival>,
    isAlone: boolean = true,
  ): Promise<void> {
    if (crashes === undefined) return;
    const notes = this.#notes!;
    if (isAlone) await this.#noted(notes.runsAlone(handle.received, crashes));
    else if (notes.isAlone(handle.received)) await this.#noted(notes.unstarted(crashes));
  }

  receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    return this.#order.answer(this.#receiveOnceJoined(max, waitMs));
  }

  #receiveOnceJoined(max: number, waitMs: number): Promise<readonly Delivery[]> {
    if (this.#joining) return this.#joining.then(() => this.#receiveOnceJoined(max, waitMs));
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
      if (received.aborted) return;
      // Only the WebSocket service shows by a round trip that nothing is on its way.
      if (this.#isNative && this.#left > this.#skipped) {
        const message = `this run misses ${this.#left - this.#skipped} of the messages of ` +
          `'${this.#book.queue}', because they did not arrive in time; unless another receiver ` +
          "has them, run it again";
        this.#setup.connections.context.emit({ type: "warning", code: "transport", message });
      }
      this.#window.waiters.clear();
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
      const arrival = this.#window.waiters.wait(ms, max);
      this.#permit();
      const deliveries = await arrival;
      if (deliveries.length > 0 || !goesOn()) return deliveries;
      this.#flow.narrow();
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
    void this.#partitionWatch.check(received);
    if (this.#notes && !this.#book.stopped.aborted) this.#noteArrival(this.#notes, received);
    // The size of a snapshot counts a batch as one message.
    if (received.batch?.index === 0) this.#left += received.batch.size - 1;
    if (this.#batches.arrived(received) || isForAnother(received, this.#addressee)) {
      this.#skipped++;
      this.#acknowledge(received);
    } else {
      const { exceptions, connections: { options: { subscriptionType } } } = this.#setup;
      if (this.#repeats.arrived(received)) exceptions.repeats(subscriptionType);
      if (!isShared(subscriptionType) && hasDelay(received)) {
        exceptions.delayIgnored(subscriptionType);
      }
      this.#window.push(received);
      if (this.#book.options.fair) this.#fitFairPermits(received);
    }
    this.#permit();
    this.#finisher.arrived();
  }

  /** Further permits are safe only while the messages that they bring can be passed on. */
  #fitFairPermits(received: PulsarReceived): void {
    if (this.#handOver !== undefined && this.#mayCopy(received)) this.#flow.widen();
    else this.#flow.narrow();
    this.#handOver?.start();
  }

  /** Delivers nothing until the messages of a dead worker are listed, because one of them may end this one at once. */
  #noteArrival(notes: CrashNotes, received: PulsarReceived): void {
    const runsKeyInTurn = this.ordered && (this.#book.options.batchSize ?? 1) === 1;
    const noting = notes.arrived(received)?.then(async () => {
      await Promise.all(this.#window.messages.map((one) => notes.inherit(one, runsKeyInTurn)));
    }) ?? notes.inherit(received, runsKeyInTurn);
    if (noting !== undefined) this.#window.hold(this.#noted(noting));
  }

  settle(
    entry: BookEntry<Arrival>,
    settlement: SourceSettlement,
  ): SettleResult | Promise<SettleResult> {
    const { delivery, handle: { received } } = entry;
    if (settlement.kind === "return" && settlement.unstarted) {
      const result = this.#requeues.unstarted(received);
      if (!this.#notes?.isAlone(received)) return result;
      return this.#noted(this.#notes.unstarted(delivery.crashes!)).then(() => result);
    }
    this.#notes?.settled(received);
    const result = this.#settle(entry, settlement);
    if (delivery.crashes === undefined) return result;
    // The next crash must not count for this message.
    return Promise.resolve(result).finally(() => this.#noted(this.#notes!.clear(received)));
  }

  #settle(
    entry: BookEntry<Arrival>,
    settlement: SourceSettlement,
  ): SettleResult | Promise<SettleResult> {
    const { delivery: from, handle: { received } } = entry;
    switch (settlement.kind) {
      case "ack":
        return this.#finish(received);
      case "return":
        return this.#requeues.started(received);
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
        const outgoing = outgoingRecord(from, settlement);
        const record = toMessage(outgoing, received);
        // Unchanged bytes may stand in for a record that was too large, so they get no further property.
        return this.#replace(
          entry,
          settlement.queue,
          outgoing.verbatim ? record : this.#own(record),
        );
      }
    }
  }

  /** The broker's own dead-letter policy counts returns. */
  deadLetterNatively({ handle }: BookEntry<Arrival>): SettleResult {
    return this.#requeues.started(handle.received);
  }

  flush(): void {
    this.#requeues.flush();
    this.#handOver?.start();
  }

  forget({ received }: Arrival): void {
    if (this.#notes?.isAlone(received)) void this.#notes.clear(received);
    this.#requeues.forgotten(received);
  }

  /** When the consumer closes, the broker gives its unacknowledged messages to others. Contract: P20. */
  giveBack(): void {}

  stop(): void {
    this.#window.waiters.clear();
    this.#handOver?.stopped();
  }

  async close(): Promise<void> {
    this.#setup.lastClosed.set(this.#book.queue, this.#name);
    await this.#handOver?.close();
    const left = this.#notes?.leave(this.#name);
    if (left) await this.#noted(left, LEAVE_TIMEOUT_MS);
    await this.#finisher.finish(this.#connection, "all");
    // Without its consumer this worker looks dead, which would make suspects of the messages on its list.
    if (left && this.#notes!.hasStoredList && this.#connection.current !== undefined) {
      await this.#noted(left, SLOW_LEAVE_TIMEOUT_MS);
    }
    await this.#closeConsumer();
    this.#window.clear();
    if (this.#notes) await this.#noted(this.#notes.confirmLeave(), CONFIRM_LEAVE_TIMEOUT_MS);
  }

  /**
   * A broker that pauses has not read the last acknowledgements, and loses them if the socket is destroyed. So after
   * an acknowledgement, it has as long to answer the close as it has for a ping.
   */
  #closeConsumer(): Promise<void> {
    const untilMs = this.#acknowledgedAtMs + this.#setup.connections.options.keepAliveMs;
    return this.#connection.close(this.#book.ended, untilMs - this.#clock.elapsed());
  }

  /**
   * The WebSocket service closes a consumer after its socket. On `Shared`, a new one would get later messages
   * meanwhile. That matters to a worker with one handler, or one for each key.
   */
  async #awaitPredecessor(): Promise<void> {
    const { admin, lastClosed, exceptions } = this.#setup;
    const { queue, ended, options: { ordersKeys, concurrency, batchSize = 1 } } = this.#book;
    const name = lastClosed.get(queue);
    if (name === undefined || this.ordered || !(ordersKeys || concurrency === batchSize)) return;
    const isThere = async (): Promise<boolean> => {
      const state = await admin.subscriptionState(await admin.firstPart(this.#topic));
      return state?.consumers.some((one) => one.startsWith(name)) ?? false;
    };
    const wait = async (over: AbortSignal): Promise<void> => {
      while (!over.aborted && await firstOf(isThere(), over)) {
        await this.#clock.sleep(GONE_INTERVAL_MS, over);
      }
    };
    await withTimeout(GONE_TIMEOUT_MS, this.#clock, ended, wait).catch((error) => {
      if (!this.#book.stopped.aborted) exceptions.sharedOrder(error);
    });
  }

  /** Waits for the notes of crashes, unless the HTTP interface is slow. */
  async #noted(work: Promise<void>, ms: number = NOTES_TIMEOUT_MS): Promise<void> {
    await sleep(this.#clock, ms, firstOf(work, this.#book.ended, () => {}));
  }

  #newHandOver(): HandOver {
    const { admin, publisher } = this.#setup;
    const { queue, ended, options: { fair, prefetch } } = this.#book;
    return new HandOver({
      clock: this.#clock,
      window: this.#window,
      connection: this.#connection,
      maxKept: fair ? fairPermitsOf(prefetch) : Infinity,
      mayCopy: (received) => this.#mayCopy(received),
      hasIdleConsumer: (signal) => admin.hasIdleConsumer(this.#topic, this.#name, signal),
      countReady: async () => (await admin.cheapSize(this.#topic)).ready,
      copy: (spare) =>
        publisher.publish(
          queue,
          spare.map((one) => this.#own({ ...one, deliverAfterMs: undefined })),
          ended,
        ),
      acknowledge: (received) => this.#acknowledge(received),
    });
  }

  /** A copy would lose the counts of a message, and batches have their own end. */
  #mayCopy(received: PulsarReceived): boolean {
    return received.redeliveryCount === 0 && !received.batch && !this.#notes?.crashesOf(received);
  }

  #deliver(received: PulsarReceived, inUnit: boolean): Delivery {
    let delivery = toDelivery(this.#book.queue, received, inUnit);
    const crashes = this.#notes?.crashesOf(received) ?? 0;
    if (crashes > 0) delivery = { ...delivery, crashes };
    // With a unit, the worker resubscribes only after this consumer has requeued the earlier messages of a key.
    if (!this.ordered && this.#book.options.ordersKeys) {
      delivery = { ...delivery, orderingUnit: `message ${++this.#deliveries}` };
    }
    if (this.#book.options.snapshot) {
      const { options } = this.#setup.connections;
      withOriginal(delivery, originalOf(received, (topic) => queueOfTopic(topic, options)));
    }
    this.#left--;
    this.#setup.natives.set(delivery, received);
    if (received.batch !== undefined) this.#batches.delivered(received);
    if (this.ordered && this.#book.options.keepsOrder && (received.batch?.size ?? 1) > 1) {
      this.#setup.exceptions.batches();
    }
    return this.#book.enter(delivery, { received });
  }

  /** The broker redelivers the messages of a lost consumer, so their settlements are dropped. */
  #lost(cause: Error): void {
    this.#notes?.connectionLost();
    this.#batches.clear();
    this.#repeats.clear();
    this.#silentAt = -1;
    this.#acknowledgedAtMs = -Infinity;
    this.#window.clear();
    this.#book.lose(cause);
    this.#window.waiters.clear(connectionError(this.#doing, cause));
  }

  #own(copy: PulsarOutgoing): PulsarOutgoing {
    return addressed(copy, this.#addressee);
  }

  #acknowledge(received: PulsarReceived): void {
    this.#connection.current?.acknowledge(received);
    this.#acknowledgedAtMs = this.#clock.elapsed();
    this.#batches.acknowledged(received);
  }

  /** Acknowledges a delivery. A stopping worker waits longer for a settle than for the close, so batches end here. */
  #finish(received: PulsarReceived): "settled" | Promise<"settled"> {
    this.#acknowledge(received);
    this.#window.release(received);
    if (received.batch === undefined || !this.#book.stopped.aborted) return "settled";
    return this.#finisher.finish(this.#connection, "undelivered").then(() => "settled");
  }

  /** Writes a retry copy or a record, then acknowledges the original. Contract: G36, P11, P13, P14. */
  async #replace(
    entry: BookEntry<Arrival>,
    queue: string,
    message: PulsarOutgoing,
  ): Promise<SettleResult> {
    const { publisher } = this.#setup;
    const written = await this.#book.write(entry, queue, async (over) => {
      if (queue === this.#book.queue) {
        const checked = this.#partitionWatch.check(entry.handle.received);
        if (checked !== undefined) await firstOf(checked, over);
        return await publisher.publish(queue, [message], over);
      }
      publisher.subscribes(queue);
      await firstOf(this.#deadLetterQueues.retain(queue), over);
      const outcomes = await publisher.publish(queue, [message], over);
      if (outcomes[0]?.status === "confirmed") {
        await firstOf(this.#deadLetterQueues.keepWritten(queue), over);
      }
      return outcomes;
    });
    // When the consumer was lost meanwhile, the broker redelivers the original beside the copy.
    return written ? this.#finish(entry.handle.received) : "expired";
  }
}
