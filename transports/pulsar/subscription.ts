/**
 * Receives and settles the messages of one Pulsar topic.
 *
 * The broker pushes one message for each _permit_ that the consumer sends. A message passes
 * through:
 *
 * 1. The _receiver queue_ of the Pulsar client, which is either the native one in this process, or
 *    the one inside the broker's WebSocket service. Its size is fixed while the consumer is open.
 * 2. `#buffer`, where `#onArrival` puts it until a `receive` takes it.
 * 3. The _book_, which lists the deliveries that the subscriber has yet to _settle_: acknowledge,
 *    requeue, or replace with a retry copy or a dead letter.
 *
 * The subscriber is usually a worker, whose _window_ is the number of unsettled messages that it
 * wants. Unlike the `prefetch` option, it changes while the worker runs. A _fair_ worker lets
 * tenants take turns. It cannot choose among messages that wait here, so it gets few permits. A
 * _snapshot_ is a subscription that reads only as many messages as were there when it began.
 *
 * Pulsar does not count the redeliveries after a crash. So workers keep _crash notes_ in the
 * subscription's properties, through the admin API. Each enters its name there, and a name without
 * a consumer means a crash. A message that was in two crashes is a _suspect_. The worker runs it
 * alone, so that a further crash can be blamed on it.
 *
 * Order has two independent sources: the broker's subscription type (`ordered`), and a user's limit
 * of one running message for each key (`ordersKeys`), which the worker enforces even on `Shared`.
 *
 * A producer may pack messages into a _batch_, which the broker redelivers whole unless one
 * consumer acknowledges all of it. `Contract:` cites the rules in `docs/contract/`.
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
import type { QueueWarnings } from "./receiving/queue_warnings.ts";
import {
  fairPermitsOf,
  Flow,
  LARGE_RECEIVER_QUEUE,
  MAX_EXTRA_PERMITS,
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
import { ReceiveBuffer } from "./receiving/receive_buffer.ts";

/** While one receive waits, a second one asks for the handler slots that have become free. */
const MAX_CONCURRENT_RECEIVES = 2;
/** The broker does not report an empty queue, so a receive without a wait takes this many milliseconds. */
const MIN_WAIT_MS = 250;
/** Interval at which an idle snapshot asks the broker whether messages are left, in milliseconds. */
const SNAPSHOT_INTERVAL_MS = 2_000;
/** How long a receive may outlast its wait because the client stalled or messages were skipped. */
const MAX_OVERTIME_MS = 10_000;
/** How long a receive or a settlement waits for a read or write of the crash notes. */
const NOTES_TIMEOUT_MS = 2_000;
/** How long `close` usually waits for the worker's name to be removed from the crash notes. */
const LEAVE_TIMEOUT_MS = 600;
/** How long `close` then spends on checking that no other worker has written the name back. */
const CONFIRM_LEAVE_TIMEOUT_MS = 200;
/** How long a new consumer waits for the broker to drop the one that it replaces. */
const PREDECESSOR_TIMEOUT_MS = 5_000;
const PREDECESSOR_POLL_MS = 25;
/** A window is _wide_ when it exceeds the `prefetch` option by this many messages. */
const WIDE_WINDOW_MARGIN = 8;

/** The arguments of a {@linkcode PulsarSource}. */
export interface SourceSetup {
  readonly connections: Connections;
  readonly publisher: Publisher;
  readonly admin: Admin;
  readonly notes: CrashNotes;
  /** By queue, the `#workerName` of the source that closed last. */
  readonly lastClosed: Map<string, string>;
  /** The queues whose topic has shown no partitions. */
  readonly unpartitioned: Set<string>;
  /** The size of a snapshot, or Infinity. */
  readonly size: number;
  /** Counts the messages that wait on the broker. */
  countReady(): Promise<number>;
  /** The Pulsar message of each delivery. A publish with `from: delivery` inherits from it. */
  readonly receivedByDelivery: WeakMap<Delivery, PulsarReceived>;
  /** Which messages of each unfinished batch are acknowledged. It outlives this source. */
  readonly settledMembers: SettledMembers;
  readonly warnings: QueueWarnings;
}

/** The source of one queue. It survives reconnects. */
export class PulsarSource implements Source<Arrival> {
  readonly maxConcurrentReceives: number = MAX_CONCURRENT_RECEIVES;
  /** True when the subscription type keeps an order, as all but `Shared` do. */
  readonly ordered: boolean;
  readonly #book: Book<Arrival>;
  readonly #setup: SourceSetup;
  readonly #clock: Clock;
  /** Completes "Cannot …" in error messages. */
  readonly #action: string;
  readonly #connection: Connection<Consumer>;
  readonly #buffer: ReceiveBuffer;
  /** Calculates how many permits to send. */
  readonly #flow: Flow;
  /** Gives the oldest deliveries to whichever concurrent receive resolves first. */
  readonly #answerOrder: AnswerOrder = new AnswerOrder();
  readonly #topic: Topic;
  readonly #usesNativeClient: boolean;
  /** Identifies this source in the crash notes. The names of its consumers begin with it. */
  readonly #workerName: string;
  /** Only for a worker with a dead-letter queue, where a message that keeps crashing can go. */
  readonly #crashNotes: CrashNotes | undefined;
  /** Whether the receiver queue was sized for a wide window. Undefined if the window has no say. */
  readonly #hasLargeReceiverQueue: boolean | undefined;
  readonly #requeues: Requeues;
  /**
   * Republishes messages that are stuck in the buffer, so that other workers can take them. Only a
   * worker that keeps no order has it.
   */
  readonly #handOver: HandOver | undefined;
  /** Set while the worker's name is being entered in the crash notes. */
  #joining: Promise<void> | undefined;
  #windowSize: number;
  /** Ensures that the work or dead-letter topic has a subscription, so that it keeps messages. */
  readonly #subscriptionKeeper: DeadLetterQueues;
  /** Makes the worker resubscribe when its partitioned topic was deleted or created again. */
  readonly #partitionWatch: PartitionWatch;
  /** This topic and subscription, as `#addressToSelf` writes them on a copy. */
  readonly #addressee: Addressee;
  readonly #batches: Batches;
  readonly #duplicateDetector: Repeats = new Repeats();
  /**
   * At a stop on `Shared`, replaces the rest of each partly acknowledged batch with copies, so that
   * its handled messages do not run again.
   */
  readonly #batchFinisher: BatchFinisher;
  /** Messages that are left of a snapshot. The number grows when one of them turns out to be a batch. */
  #leftInSnapshot: number;
  #arrivals = 0;
  /** The number of arrivals that were acknowledged without a delivery. */
  #skipped = 0;
  #lastUnitNumber = 0;
  /** The value of `#arrivals` when a wait last ended empty, and the client had not stalled. */
  #arrivalsAtLastEmptyWait = -1;
  /** When the open consumer last acknowledged a message, by `Clock.elapsed`. */
  #acknowledgedAtMs = -Infinity;

  constructor(book: Book<Arrival>, setup: SourceSetup) {
    const { connections, publisher } = setup;
    const { adapter, options, context: { clock } } = connections;
    const { queue, ended } = book;
    // `keepsOrder` asks for no order. It says that the subscriber can keep one, as all workers can.
    const { keepsOrder: isWorker, prefetch, window = prefetch, mayWait, deadLetterQueue } =
      book.options;
    const topic = Topic.of(queue, options);
    const name = setup.notes.newName();
    this.#setup = setup;
    this.#book = book;
    this.#topic = topic;
    this.#workerName = name;
    this.#crashNotes = isWorker && deadLetterQueue !== undefined ? setup.notes : undefined;
    this.#windowSize = window;
    this.#flow = new Flow(book.options.fair ? fairPermitsOf(prefetch) : Infinity);
    this.#clock = clock;
    this.ordered = options.subscriptionType !== "Shared";
    this.#addressee = { topic: withoutPartition(topic.name), subscription: options.subscription };
    this.#batches = new Batches(setup.settledMembers);
    this.#batchFinisher = new BatchFinisher(
      this.#batches,
      clock,
      ended,
      this.ordered ? undefined : (rest, signal) => {
        const copies = rest.map((one) =>
          this.#addressToSelf({ ...one, deliverAfterMs: undefined })
        );
        return publisher.publish(queue, copies, signal);
      },
    );
    this.#subscriptionKeeper = new DeadLetterQueues(connections, setup.admin, ended);
    this.#partitionWatch = new PartitionWatch(
      book,
      topic,
      setup,
      () => this.#subscriptionKeeper.ensureSubscription(queue),
    );
    this.#action = `receive from '${queue}'`;
    this.#leftInSnapshot = setup.size;
    // The buffer keeps the order by delivering one message of a key at a time.
    const orderKeeper = !this.ordered ? "nobody" : isWorker ? "subscriber" : "buffer";
    const deliver = (received: PulsarReceived): Delivery =>
      this.#answerOrder.made(this.#deliver(received, orderKeeper === "subscriber"));
    const arrived = (received: PulsarReceived): void => this.#onArrival(received);
    this.#usesNativeClient = (options.client ?? options.serviceUrl) !== undefined;
    // A native client refills its receiver queue across the network, so a small one slows quick
    // handlers down. A wide window therefore gets a large one, unless messages may have to wait in
    // the worker, as for a rate limit (`mayWait`).
    const sizesQueueByWindow = this.#usesNativeClient && !this.ordered && !mayWait &&
      options.receiverQueueSize === undefined && prefetch < LARGE_RECEIVER_QUEUE;
    this.#hasLargeReceiverQueue = sizesQueueByWindow
      ? window >= prefetch + WIDE_WINDOW_MARGIN
      : undefined;
    const receiverQueueSize = options.receiverQueueSize ??
      (this.#hasLargeReceiverQueue ? LARGE_RECEIVER_QUEUE : receiverQueueOf(prefetch));
    this.#buffer = new ReceiveBuffer(clock, orderKeeper, deliver);
    this.#connection = connections.create(
      this.#action,
      (dial) => adapter.openConsumer({ ...options, receiverQueueSize, topic, name, arrived }, dial),
      (cause) => this.#onConsumerLost(cause),
    );
    this.#requeues = new Requeues(book, this.#buffer, this.#connection, connections);
    const mayReorder = isWorker && !this.ordered && !book.options.ordersKeys;
    this.#handOver = mayReorder ? this.#newHandOver() : undefined;
  }

  /** How many deliveries may wait in the worker behind an earlier one of their key. */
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
   * Enters the worker's name in the crash notes. The first receive waits for that, and `subscribe`
   * does not: a stopping worker abandons a pending `subscribe`, which would leave the name behind.
   */
  join(): void {
    const { stopped, options: { concurrency = 1 } } = this.#book;
    if (this.#crashNotes === undefined || stopped.aborted) return;
    this.#joining = this.#awaitNotes(this.#crashNotes.join(this.#workerName, concurrency))
      .then(() => void (this.#joining = undefined));
  }

  /**
   * Applies a new window. Permits cannot be taken back, nor the receiver queue resized, so `recall`
   * makes the worker resubscribe when either no longer fits. The factors and margins only add
   * hysteresis, so that a window that wavers does not replace the consumer each time.
   */
  resize(window: number): void {
    const { prefetch, fair, recall } = this.#book.options;
    const permittedOrBuffered = (this.#connection.current?.permits ?? 0) + this.#buffer.length;
    // A fair worker is allowed all the permits that `#adjustFairPermitLimit` can give it. If its consumer
    // were replaced, the old one would hold on to its receiver queue until its last handler ends.
    const maxFairPermits = fair ? fairPermitsOf(prefetch) + MAX_EXTRA_PERMITS : 0;
    const maxTolerated = Math.max(2 * window + WIDE_WINDOW_MARGIN, maxFairPermits);
    const hasShrunk = window < this.#windowSize;
    const isReceiverQueueTooLarge = this.#hasLargeReceiverQueue && window <= prefetch;
    const isReceiverQueueTooSmall = this.#hasLargeReceiverQueue === false &&
      window >= 2 * (prefetch + 2 * WIDE_WINDOW_MARGIN);
    const holdsTooMany = hasShrunk &&
      (permittedOrBuffered > maxTolerated || isReceiverQueueTooLarge);
    if (hasShrunk) this.#flow.resetPermitLimit();
    this.#windowSize = window;
    if (holdsTooMany || isReceiverQueueTooSmall) recall?.();
  }

  /**
   * A dead worker can write nothing, so this counts a crash before a suspect runs alone. `settle`
   * takes that back, and so does a call with `isAlone` false.
   */
  async runsAlone(
    { delivery: { crashes }, handle }: BookEntry<Arrival>,
    isAlone: boolean = true,
  ): Promise<void> {
    if (crashes === undefined) return;
    const notes = this.#crashNotes!;
    if (isAlone) await this.#awaitNotes(notes.runsAlone(handle.received, crashes));
    else if (notes.isAlone(handle.received)) await this.#awaitNotes(notes.cancelSoloRun(crashes));
  }

  receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    return this.#answerOrder.answer(this.#receiveOnceJoined(max, waitMs));
  }

  #receiveOnceJoined(max: number, waitMs: number): Promise<readonly Delivery[]> {
    if (this.#joining) return this.#joining.then(() => this.#receiveOnceJoined(max, waitMs));
    return this.#book.options.snapshot
      ? this.#receiveFromSnapshot(max, waitMs)
      : this.#receive(max, waitMs);
  }

  async #receiveFromSnapshot(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const receiveEnded = new AbortController();
    void this.#endWaitWhenEmpty(receiveEnded.signal);
    try {
      return await this.#receive(max, waitMs);
    } finally {
      receiveEnded.abort();
    }
  }

  /**
   * A snapshot may wait in vain, because another consumer took its remaining messages. So this
   * polls the broker's count until the receive returns, and ends the wait at a count of zero.
   */
  async #endWaitWhenEmpty(receiveEnded: AbortSignal): Promise<void> {
    for (;;) {
      await this.#clock.sleep(SNAPSHOT_INTERVAL_MS, receiveEnded);
      if (receiveEnded.aborted) return;
      // A failed count proves nothing.
      if (await this.#setup.countReady().catch(() => 1) > 0) continue;
      // A message in transit is not in the count.
      await this.#connection.current?.roundTrip();
      if (receiveEnded.aborted) return;
      // Only the WebSocket service shows by a round trip that nothing is on its way.
      if (this.#usesNativeClient && this.#leftInSnapshot > this.#skipped) {
        const message =
          `this run misses ${this.#leftInSnapshot - this.#skipped} of the messages of ` +
          `'${this.#book.queue}', because they did not arrive in time; unless another receiver ` +
          "has them, run it again";
        this.#setup.connections.context.emit({ type: "warning", code: "transport", message });
      }
      this.#buffer.waiters.clear();
    }
  }

  async #receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const { stopped } = this.#book;
    const wanted = Math.min(max, this.#leftInSnapshot);
    if (wanted <= 0) return [];
    const consumer = this.#connection.current ??
      await firstOf(this.#connection.open(), stopped, () => undefined);
    if (consumer === undefined || stopped.aborted) return [];
    const ready = this.#buffer.take(wanted);
    if (ready.length === 0) {
      return await this.#waitForMessages(consumer, wanted, waitMs <= 0 ? MIN_WAIT_MS : waitMs);
    }
    this.#sendPermits();
    return ready;
  }

  /**
   * The subscriber takes an empty result for an empty queue, and may stop. So the wait is repeated
   * if the client had stalled, or if all that arrived was skipped.
   */
  async #waitForMessages(
    consumer: Consumer,
    max: number,
    waitMs: number,
  ): Promise<readonly Delivery[]> {
    const { stopped } = this.#book;
    const clock = this.#clock;
    const untilMs = clock.elapsed() + waitMs + MAX_OVERTIME_MS;
    const mayKeepWaiting = (): boolean => !stopped.aborted && clock.elapsed() < untilMs;
    for (let ms = waitMs;; ms = Math.min(ms, 4 * MIN_WAIT_MS)) {
      const skippedBefore = this.#skipped;
      const arrival = this.#buffer.waiters.wait(ms, max);
      this.#sendPermits();
      const deliveries = await arrival;
      if (deliveries.length > 0 || !mayKeepWaiting()) return deliveries;
      this.#flow.resetPermitLimit();
      // A client can _stall_: it passes nothing on although messages are waiting. One check is
      // enough until the next arrival, because the consumer checks a longer silence by itself.
      const arrivals = this.#arrivals;
      const hasSkipped = skippedBefore < this.#skipped;
      const isFirstEmptyWait = this.#arrivalsAtLastEmptyWait !== arrivals;
      const mustWaitAgain = hasSkipped || (isFirstEmptyWait &&
        await firstOf(consumer.unstall?.() ?? Promise.resolve(false), stopped, () => false));
      if (!mayKeepWaiting()) return [];
      if (consumer !== this.#connection.current) {
        throw connectionError(this.#action, new Error("the consumer was lost"));
      }
      const late = this.#buffer.take(max);
      if (late.length > 0) return late;
      if (mustWaitAgain) continue;
      this.#arrivalsAtLastEmptyWait = arrivals;
      return [];
    }
  }

  #sendPermits(): void {
    const consumer = this.#connection.current;
    if (consumer === undefined || this.#book.stopped.aborted) return;
    const missing = this.#flow.missing(this.#buffer, consumer.permits, this.#leftInSnapshot);
    if (missing > 0) consumer.permit(missing);
  }

  #onArrival(received: PulsarReceived): void {
    this.#arrivals++;
    this.#flow.arrived(received.payload.length);
    void this.#partitionWatch.check(received);
    if (this.#crashNotes && !this.#book.stopped.aborted) {
      this.#recordIfInherited(this.#crashNotes, received);
    }
    // The size of a snapshot counts a batch as one message.
    if (received.batch?.index === 0) this.#leftInSnapshot += received.batch.size - 1;
    const isAlreadySettled = this.#batches.arrived(received);
    if (isAlreadySettled || isForAnother(received, this.#addressee)) {
      this.#skipped++;
      this.#acknowledge(received);
    } else {
      const { warnings, connections: { options: { subscriptionType } } } = this.#setup;
      const isDuplicate = this.#duplicateDetector.arrived(received);
      if (isDuplicate) warnings.deliveredTwice(subscriptionType);
      if (!isShared(subscriptionType) && hasDelay(received)) {
        warnings.delayIgnored(subscriptionType);
      }
      this.#buffer.push(received);
      if (this.#book.options.fair) this.#adjustFairPermitLimit(received);
    }
    this.#sendPermits();
    this.#batchFinisher.arrived();
  }

  /**
   * More permits leave more messages in the buffer, where a fair worker cannot choose among them.
   * So its limit rises only while the arrivals can be republished for other workers.
   */
  #adjustFairPermitLimit(received: PulsarReceived): void {
    if (this.#handOver !== undefined && this.#mayCopy(received)) this.#flow.raisePermitLimit();
    else this.#flow.resetPermitLimit();
    this.#handOver?.start();
  }

  /**
   * The next arrivals after another worker's crash are probably _inherited_ from it, and may crash
   * this process too. So the buffer delivers nothing until their ids are in the crash notes.
   */
  #recordIfInherited(notes: CrashNotes, received: PulsarReceived): void {
    // If so, only a key's first message starts at once. With a slow admin API, only it is listed.
    const runsKeysSerially = this.ordered && (this.#book.options.batchSize ?? 1) === 1;
    // A redelivery makes the notes look for dead workers. More may arrive in the meantime.
    const crashCheck = notes.arrived(received);
    const listed = crashCheck?.then(async () => {
      await Promise.all(
        this.#buffer.messages.map((one) => notes.listIfFromCrashedWorker(one, runsKeysSerially)),
      );
    }) ?? notes.listIfFromCrashedWorker(received, runsKeysSerially);
    if (listed !== undefined) this.#buffer.hold(this.#awaitNotes(listed));
  }

  /**
   * A `return` requeues the message itself; `unstarted` says that no handler has run. A `retry`
   * replaces it with a copy that has a new count of attempts, and a `release` with the same body.
   */
  settle(
    entry: BookEntry<Arrival>,
    settlement: SourceSettlement,
  ): SettleResult | Promise<SettleResult> {
    const { delivery, handle: { received } } = entry;
    if (settlement.kind === "return" && settlement.unstarted) {
      const result = this.#requeues.requeueUncounted(received);
      if (!this.#crashNotes?.isAlone(received)) return result;
      return this.#awaitNotes(this.#crashNotes.cancelSoloRun(delivery.crashes!)).then(() => result);
    }
    this.#crashNotes?.settled(received);
    const result = this.#settle(entry, settlement);
    if (delivery.crashes === undefined) return result;
    // This suspect is dealt with, so the next crash must not be blamed on it.
    return Promise.resolve(result).finally(() =>
      this.#awaitNotes(this.#crashNotes!.clear(received))
    );
  }

  #settle(
    entry: BookEntry<Arrival>,
    settlement: SourceSettlement,
  ): SettleResult | Promise<SettleResult> {
    const { delivery: from, handle: { received } } = entry;
    switch (settlement.kind) {
      case "ack":
        return this.#acknowledgeDelivery(received);
      case "return":
        return this.#requeues.requeueAfterDelay(received);
      case "retry": {
        const { body, attempts, delayMs } = settlement;
        const copy = toMessage({ body, from, delayMs }, received, attempts);
        return this.#replace(entry, from.queue, this.#addressToSelf(copy));
      }
      case "release": {
        const copy = toMessage({ body: from.body, from, delayMs: settlement.delayMs }, received);
        return this.#replace(entry, from.queue, this.#addressToSelf(copy));
      }
      case "deadLetter": {
        // A message that was rejected for its schema version keeps that version as a dead letter.
        // Contract: G25, P16.
        const outgoing = outgoingRecord(from, settlement);
        const record = toMessage(outgoing, received);
        // When a dead letter is too large, the worker falls back to the original bytes
        // (`verbatim`). One more property could make those too large as well.
        return this.#replace(
          entry,
          settlement.queue,
          outgoing.verbatim ? record : this.#addressToSelf(record),
        );
      }
    }
  }

  /** Requeues the message, because Pulsar's own dead-letter policy acts on the redelivery count. */
  deadLetterNatively({ handle }: BookEntry<Arrival>): SettleResult {
    return this.#requeues.requeueAfterDelay(handle.received);
  }

  /** Called after the settlements of one tick. */
  flush(): void {
    this.#requeues.flush();
    this.#handOver?.start();
  }

  /** Called for a delivery that the subscriber leaves unsettled. */
  forget({ received }: Arrival): void {
    if (this.#crashNotes?.isAlone(received)) void this.#crashNotes.clear(received);
    this.#requeues.forgotten(received);
  }

  /**
   * Nothing to do: the broker requeues what a closed consumer left unacknowledged. Contract: P20.
   */
  giveBack(): void {}

  stop(): void {
    this.#buffer.waiters.clear();
    this.#handOver?.stopped();
  }

  async close(): Promise<void> {
    this.#setup.lastClosed.set(this.#book.queue, this.#workerName);
    await this.#handOver?.close();
    const nameRemoved = this.#crashNotes?.leave(this.#workerName);
    if (nameRemoved) await this.#awaitNotes(nameRemoved, LEAVE_TIMEOUT_MS);
    // No handler will settle anything now, so include the messages that were delivered.
    await this.#batchFinisher.finish(this.#connection, "all");
    // A name that outlasts its consumer looks like a crash. If the notes list messages that this
    // worker inherited, those would become suspects, so the removal is worth a longer wait.
    if (nameRemoved && this.#crashNotes!.listsInherited && this.#connection.current !== undefined) {
      await this.#awaitNotes(nameRemoved, SLOW_LEAVE_TIMEOUT_MS);
    }
    await this.#closeConsumer();
    this.#buffer.clear();
    if (this.#crashNotes) {
      await this.#awaitNotes(this.#crashNotes.confirmLeave(), CONFIRM_LEAVE_TIMEOUT_MS);
    }
  }

  /**
   * A broker that is briefly frozen has not read the last acknowledgements, and loses them if the
   * socket is destroyed. So it may take until `keepAliveMs` after the last one to answer the close.
   */
  #closeConsumer(): Promise<void> {
    const untilMs = this.#acknowledgedAtMs + this.#setup.connections.options.keepAliveMs;
    return this.#connection.close(this.#book.ended, untilMs - this.#clock.elapsed());
  }

  /**
   * The WebSocket service drops a consumer, and requeues its messages, only some time after its
   * socket has closed. On `Shared`, a new consumer would get later messages first. So a worker that
   * relies on the order waits until the old consumer is gone.
   */
  async #awaitPredecessor(): Promise<void> {
    const { admin, lastClosed, warnings } = this.#setup;
    const { queue, ended, options: { ordersKeys, concurrency, batchSize = 1 } } = this.#book;
    const name = lastClosed.get(queue);
    // `concurrency` counts messages here, and one handler takes `batchSize` of them.
    const hasOneHandler = concurrency === batchSize;
    const needsOrder = ordersKeys || hasOneHandler;
    if (name === undefined || this.ordered || !needsOrder) return;
    const isStillConnected = async (): Promise<boolean> => {
      const state = await admin.subscriptionState(await admin.firstPartition(this.#topic));
      return state?.consumers.some((one) => one.startsWith(name)) ?? false;
    };
    const wait = async (signal: AbortSignal): Promise<void> => {
      while (!signal.aborted && await firstOf(isStillConnected(), signal)) {
        await this.#clock.sleep(PREDECESSOR_POLL_MS, signal);
      }
    };
    await withTimeout(PREDECESSOR_TIMEOUT_MS, this.#clock, ended, wait).catch((error) => {
      if (!this.#book.stopped.aborted) warnings.requeuedMayBeOvertaken(error);
    });
  }

  /** Waits for work on the crash notes, but at most `ms`, because the admin API may be slow. */
  async #awaitNotes(work: Promise<void>, ms: number = NOTES_TIMEOUT_MS): Promise<void> {
    await sleep(this.#clock, ms, firstOf(work, this.#book.ended, () => {}));
  }

  #newHandOver(): HandOver {
    const { admin, publisher } = this.#setup;
    const { queue, ended, options: { fair, prefetch } } = this.#book;
    return new HandOver({
      clock: this.#clock,
      buffer: this.#buffer,
      connection: this.#connection,
      maxKept: fair ? fairPermitsOf(prefetch) : Infinity,
      mayCopy: (received) => this.#mayCopy(received),
      hasIdleConsumer: (signal) => admin.hasIdleConsumer(this.#topic, this.#workerName, signal),
      countReady: async () => (await admin.cheapSize(this.#topic)).ready,
      copy: (spare) =>
        publisher.publish(
          queue,
          spare.map((one) => this.#addressToSelf({ ...one, deliverAfterMs: undefined })),
          ended,
        ),
      acknowledge: (received) => this.#acknowledge(received),
    });
  }

  /**
   * A copy would lose the counts of redeliveries and crashes. Batches are left to `#batchFinisher`.
   */
  #mayCopy(received: PulsarReceived): boolean {
    return received.redeliveryCount === 0 && !received.batch &&
      !this.#crashNotes?.crashesOf(received);
  }

  #deliver(received: PulsarReceived, hasOrderingUnit: boolean): Delivery {
    let delivery = toDelivery(this.#book.queue, received, hasOrderingUnit);
    const crashes = this.#crashNotes?.crashesOf(received) ?? 0;
    if (crashes > 0) delivery = { ...delivery, crashes };
    // A worker resubscribes only after its deliveries with an ordering unit are settled, so that
    // later messages of a key cannot overtake them. A unique unit has that effect, and makes no
    // delivery wait for another.
    if (!this.ordered && this.#book.options.ordersKeys) {
      delivery = { ...delivery, orderingUnit: `message ${++this.#lastUnitNumber}` };
    }
    if (this.#book.options.snapshot) {
      // Tools that export or move the message also need its Pulsar metadata.
      const { options } = this.#setup.connections;
      withOriginal(delivery, originalOf(received, (topic) => queueOfTopic(topic, options)));
    }
    this.#leftInSnapshot--;
    this.#setup.receivedByDelivery.set(delivery, received);
    if (received.batch !== undefined) this.#batches.delivered(received);
    if (this.ordered && this.#book.options.keepsOrder && (received.batch?.size ?? 1) > 1) {
      this.#setup.warnings.batchesMayRepeat();
    }
    return this.#book.enter(delivery, { received });
  }

  /** The broker redelivers the messages of a lost consumer, so their settlements are dropped. */
  #onConsumerLost(cause: Error): void {
    this.#crashNotes?.connectionLost();
    this.#batches.clear();
    this.#duplicateDetector.clear();
    this.#arrivalsAtLastEmptyWait = -1;
    this.#acknowledgedAtMs = -Infinity;
    this.#buffer.clear();
    this.#book.lose(cause);
    this.#buffer.waiters.clear(connectionError(this.#action, cause));
  }

  /**
   * Every subscription of a topic gets a copy. The others skip one that is addressed to this one.
   */
  #addressToSelf(copy: PulsarOutgoing): PulsarOutgoing {
    return addressed(copy, this.#addressee);
  }

  #acknowledge(received: PulsarReceived): void {
    this.#connection.current?.acknowledge(received);
    this.#acknowledgedAtMs = this.#clock.elapsed();
    this.#batches.acknowledged(received);
  }

  /**
   * A stopping worker allows more time for a settlement than for `close`. So a stop finishes partly
   * acknowledged batches here, except for delivered messages, whose handlers may still be running.
   */
  #acknowledgeDelivery(received: PulsarReceived): "settled" | Promise<"settled"> {
    this.#acknowledge(received);
    this.#buffer.release(received);
    if (received.batch === undefined || !this.#book.stopped.aborted) return "settled";
    return this.#batchFinisher.finish(this.#connection, "undelivered").then(() => "settled");
  }

  /**
   * Writes a copy or a dead letter, then acknowledges the original. Contract: G36, P11, P13, P14.
   */
  async #replace(
    entry: BookEntry<Arrival>,
    queue: string,
    message: PulsarOutgoing,
  ): Promise<SettleResult> {
    const { publisher } = this.#setup;
    const isStillOurs = await this.#book.write(entry, queue, async (signal) => {
      if (queue === this.#book.queue) {
        const checked = this.#partitionWatch.check(entry.handle.received);
        if (checked !== undefined) await firstOf(checked, signal);
        return await publisher.publish(queue, [message], signal);
      }
      // A dead letter is kept only if its topic has a subscription. Create that first, and check
      // afterwards that nobody has deleted it.
      publisher.skipSubscriptionCheck(queue);
      await firstOf(this.#subscriptionKeeper.ensureSubscription(queue), signal);
      const outcomes = await publisher.publish(queue, [message], signal);
      if (outcomes[0]?.status === "confirmed") {
        await firstOf(this.#subscriptionKeeper.restoreSubscriptionIfDeleted(queue), signal);
      }
      return outcomes;
    });
    // When the consumer was lost meanwhile, the broker redelivers the original beside the copy.
    return isStillOurs ? this.#acknowledgeDelivery(entry.handle.received) : "expired";
  }
}
