/**
 * Receives and settles the messages of one Pulsar topic.
 *
 * The broker pushes one message for each _permit_ that the consumer sends. A message passes
 * through:
 *
 * 1. The _receiver queue_ of the Pulsar client, which is either the native one in this process, or
 *    the one inside the broker's WebSocket service. Its size is fixed while the consumer is open.
 * 2. `#buffer`, where `#onArrival` puts it until a `receive` takes it. A delayed message that
 *    arrives early first waits in `#earlyMessages`.
 * 3. The _book_, which lists the deliveries that the subscriber has yet to _settle_: acknowledge,
 *    requeue, or replace with a retry copy or a dead letter.
 *
 * The helpers are in `receiving/`. There, `receives.ts` waits for messages and sends permits, and
 * `consumer_size.ts` sizes the receiver queue.
 *
 * The subscriber is usually a worker. A _fair_ worker shares its handlers evenly among tenants. It
 * cannot choose among messages that are still buffered here, so it gets few permits.
 *
 * Pulsar does not count the redeliveries after a crash. So workers keep _crash notes_ in the
 * subscription's properties, through the admin API. Each worker enters its name there, and a name
 * without a consumer means a crash. A message that was involved in two crashes is a _suspect_. The
 * worker runs it alone, so that a further crash can be blamed on it.
 *
 * Order has two independent sources. One is the broker's subscription type (`ordered`). The other
 * is a user's limit of one running message per key (`ordersKeys`), which also applies on `Shared`.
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
  outgoingRecord,
  raceAbort,
  type SettleResult,
  sleep,
  type Source,
  type SourceSettlement,
  withOriginal,
} from "@bq/core/transport";
import { cheapSize } from "./clients/backlog.ts";
import type { Admin } from "./clients/admin_api.ts";
import { BatchFinisher } from "./receiving/batch_finisher.ts";
import { type AcknowledgedIndexes, Batches } from "./receiving/batches.ts";
import type { Consumer } from "./client.ts";
import type { Connection, Connections } from "./connection.ts";
import { type CrashNotes, SLOW_LEAVE_TIMEOUT_MS } from "./receiving/crash_notes.ts";
import { SubscriptionKeeper } from "./receiving/subscription_keeper.ts";
import { connectionError } from "./errors.ts";
import type { QueueWarnings } from "./receiving/queue_warnings.ts";
import { ConsumerSize } from "./receiving/consumer_size.ts";
import { EarlyMessages } from "./receiving/early_messages.ts";
import { fairPermitLimit, Flow } from "./receiving/flow.ts";
import { HandOver } from "./receiving/hand_over.ts";
import {
  type Addressee,
  addressTo,
  type Arrival,
  hasDelay,
  isForAnotherSubscription,
  originalOf,
  type PulsarOutgoing,
  type PulsarReceived,
  toDelivery,
  toMessage,
  toUndelayedCopy,
} from "./message.ts";
import { isShared, withoutPartition } from "./policy.ts";
import type { Publisher } from "./publisher.ts";
import { PartitionWatch } from "./receiving/partition_watch.ts";
import { awaitPredecessor } from "./receiving/predecessor.ts";
import { Receives } from "./receiving/receives.ts";
import { DuplicateDetector } from "./receiving/repeats.ts";
import { Requeues } from "./receiving/requeues.ts";
import { queueOfTopic, Topic } from "./connecting/topics.ts";
import { ReceiveBuffer } from "./receiving/receive_buffer.ts";

/** While one receive waits, a second can request messages for handler slots that became free. */
const MAX_CONCURRENT_RECEIVES = 2;
/** How long a receive or a settlement waits for a read or write of the crash notes. */
const NOTES_TIMEOUT_MS = 2_000;
/** How long `close` usually waits for the worker's name to be removed from the crash notes. */
const NAME_REMOVAL_TIMEOUT_MS = 600;
/** How long `close` then waits to check that no other worker has written the name back. */
const CONFIRM_REMOVAL_TIMEOUT_MS = 200;

export interface SourceSetup {
  readonly connections: Connections;
  readonly publisher: Publisher;
  readonly admin: Admin;
  readonly notes: CrashNotes;
  /** By queue, the `#workerName` of the source that closed last. */
  readonly lastClosed: Map<string, string>;
  /** The queues whose partition count is not polled: they have none, or it cannot be read. */
  readonly unpartitioned: Set<string>;
  /**
   * The number of messages to receive. A _snapshot_ subscriber, such as a redrive, receives only as
   * many as were ready when it subscribed. For other subscribers this is `Infinity`.
   */
  readonly size: number;
  /** Counts the messages that wait on the broker. */
  countReady(): Promise<number>;
  /** The Pulsar message of each delivery. A publish with `from: delivery` inherits from it. */
  readonly receivedByDelivery: WeakMap<Delivery, PulsarReceived>;
  /** Which messages of each unfinished batch are acknowledged. It outlives this source. */
  readonly settledMembers: AcknowledgedIndexes;
  readonly warnings: QueueWarnings;
}

/** Receives from one queue for one subscriber. It stays usable across reconnects. */
export class PulsarSource implements Source<Arrival> {
  readonly maxConcurrentReceives: number = MAX_CONCURRENT_RECEIVES;
  /** True if the subscription type preserves order, as all but `Shared` do. */
  readonly ordered: boolean;
  readonly #book: Book<Arrival>;
  readonly #setup: SourceSetup;
  readonly #clock: Clock;
  /** Completes "Cannot …" in error messages. */
  readonly #action: string;
  readonly #connection: Connection<Consumer>;
  readonly #buffer: ReceiveBuffer;
  readonly #earlyMessages: EarlyMessages;
  /** Calculates how many permits to send. */
  readonly #flow: Flow;
  /** Gives the oldest deliveries to whichever concurrent receive resolves first. */
  readonly #answerOrder: AnswerOrder = new AnswerOrder();
  readonly #topic: Topic;
  /** Identifies this source in the crash notes. The names of its consumers begin with it. */
  readonly #workerName: string;
  /** Set only for a worker with a dead-letter queue, to which a crashing message can be moved. */
  readonly #crashNotes: CrashNotes | undefined;
  readonly #consumerSize: ConsumerSize;
  readonly #requeues: Requeues;
  /**
   * Republishes messages that are stuck in the buffer, so that other workers can take them. Set
   * only for a worker that need not preserve order.
   */
  readonly #handOver: HandOver | undefined;
  /** Set while the worker's name is being entered in the crash notes. */
  #joinWrite: Promise<void> | undefined;
  readonly #subscriptionKeeper: SubscriptionKeeper;
  /** Makes the worker resubscribe when its partitioned topic was deleted or created again. */
  readonly #partitionWatch: PartitionWatch;
  /** The topic and subscription to which this source's copies are addressed. */
  readonly #addressee: Addressee;
  /** Tracks which messages of each batch have arrived, been delivered and been acknowledged. */
  readonly #batches: Batches;
  readonly #duplicateDetector: DuplicateDetector = new DuplicateDetector();
  /**
   * When a `Shared` subscriber stops, replaces the rest of each partly acknowledged batch with
   * copies, so that the batch's handled messages do not run again.
   */
  readonly #batchFinisher: BatchFinisher;
  readonly #receives: Receives;
  /** Numbers the ordering units that `#toBookedDelivery` invents. */
  #lastOrderingUnit = 0;
  /** Time of the open consumer's last acknowledgement, by `Clock.elapsed`. `-Infinity` if none. */
  #lastAckAtMs = -Infinity;

  constructor(book: Book<Arrival>, setup: SourceSetup) {
    const { connections, publisher } = setup;
    const { adapter, options, context: { clock } } = connections;
    const { queue, ended } = book;
    // Despite its name, `keepsOrder` requests no ordering. Every worker sets it.
    const { keepsOrder: isWorker, prefetch, deadLetterQueue } = book.options;
    const topic = Topic.of(queue, options);
    const name = setup.notes.newName();
    this.#setup = setup;
    this.#book = book;
    this.#topic = topic;
    this.#workerName = name;
    this.#crashNotes = isWorker && deadLetterQueue !== undefined ? setup.notes : undefined;
    this.#flow = new Flow(book.options.fair ? fairPermitLimit(prefetch) : Infinity);
    this.#clock = clock;
    this.ordered = options.subscriptionType !== "Shared";
    this.#addressee = { topic: withoutPartition(topic.name), subscription: options.subscription };
    this.#batches = new Batches(setup.settledMembers);
    this.#batchFinisher = new BatchFinisher(
      this.#batches,
      clock,
      ended,
      this.ordered ? undefined : (remainingMessages, signal) => {
        const copies = remainingMessages.map((received) =>
          this.#addressToSelf(toUndelayedCopy(received))
        );
        return publisher.publish(queue, copies, signal);
      },
    );
    this.#subscriptionKeeper = new SubscriptionKeeper(connections, setup.admin, ended);
    this.#partitionWatch = new PartitionWatch(
      book,
      topic,
      setup,
      () => this.#subscriptionKeeper.ensureSubscription(queue),
    );
    this.#action = `receive from '${queue}'`;
    // On an ordered subscription, a worker keeps each key in order by itself. For any other
    // subscriber the buffer does so, by delivering one message of a key at a time.
    const orderKeeper = !this.ordered ? "nobody" : isWorker ? "subscriber" : "buffer";
    const deliver = (received: PulsarReceived): Delivery =>
      this.#answerOrder.made(this.#toBookedDelivery(received, orderKeeper === "subscriber"));
    const arrived = (received: PulsarReceived): void => this.#onArrival(received);
    const usesNativeClient = (options.client ?? options.serviceUrl) !== undefined;
    this.#consumerSize = new ConsumerSize(book.options, this.#flow, {
      usesNativeClient,
      ordered: this.ordered,
      receiverQueueSize: options.receiverQueueSize,
    });
    const { receiverQueueSize } = this.#consumerSize;
    this.#buffer = new ReceiveBuffer(clock, orderKeeper, deliver);
    this.#earlyMessages = new EarlyMessages(clock, (received) => {
      this.#buffer.push(received);
      this.#handOver?.earlyMessageBecameDue();
      this.#receives.sendPermits();
    });
    this.#connection = connections.create(
      this.#action,
      (dial) => adapter.openConsumer({ ...options, receiverQueueSize, topic, name, arrived }, dial),
      (cause) => this.#onConsumerLost(cause),
    );
    this.#receives = new Receives({
      book,
      buffer: this.#buffer,
      earlyMessages: this.#earlyMessages,
      connection: this.#connection,
      context: connections.context,
      flow: this.#flow,
      action: this.#action,
      usesNativeClient,
      size: setup.size,
      countReady: () => setup.countReady(),
    });
    this.#requeues = new Requeues(book, this.#buffer, this.#connection, connections);
    const mayReorder = isWorker && !this.ordered && !book.options.ordersKeys;
    this.#handOver = mayReorder ? this.#createHandOver() : undefined;
  }

  /** How many deliveries may wait in the worker for an earlier delivery with the same key. */
  get lookAhead(): number {
    return this.#flow.lookAhead;
  }

  /** Opens the consumer. If order requires it, first waits until the previous consumer is gone. */
  async open(): Promise<void> {
    await awaitPredecessor(this.#book, this.#topic, this.#setup);
    await raceAbort(this.#connection.open(), this.#book.ended);
    void this.#partitionWatch.run();
  }

  /**
   * Enters the worker's name in the crash notes. The first receive waits for this write.
   * `subscribe` must not, because a stopping worker abandons a pending `subscribe`, and the name
   * would then be left behind.
   */
  join(): void {
    const { stopped, options: { concurrency = 1 } } = this.#book;
    if (this.#crashNotes === undefined || stopped.aborted) return;
    this.#joinWrite = this.#awaitNotes(this.#crashNotes.join(this.#workerName, concurrency))
      .then(() => void (this.#joinWrite = undefined));
  }

  /** Applies a new `window`: the number of unsettled messages that the worker wants. */
  resize(window: number): void {
    const permittedOrBuffered = (this.#connection.current?.permits ?? 0) + this.#buffer.length;
    this.#consumerSize.resize(window, permittedOrBuffered);
  }

  /**
   * Records a crash in advance, before a suspect runs alone, because a dead worker can write
   * nothing. `settle` undoes that record, and so does a call with `isAlone` set to false.
   */
  async runsAlone(
    { delivery: { crashes }, handle }: BookEntry<Arrival>,
    isAlone: boolean = true,
  ): Promise<void> {
    if (crashes === undefined) return;
    const notes = this.#crashNotes!;
    if (isAlone) await this.#awaitNotes(notes.beginSoloRun(handle.received, crashes));
    else if (notes.isInSoloRun(handle.received)) {
      await this.#awaitNotes(notes.cancelSoloRun(crashes));
    }
  }

  receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    return this.#answerOrder.answer(this.#receiveOnceJoined(max, waitMs));
  }

  #receiveOnceJoined(max: number, waitMs: number): Promise<readonly Delivery[]> {
    if (this.#joinWrite) return this.#joinWrite.then(() => this.#receiveOnceJoined(max, waitMs));
    return this.#receives.receive(max, waitMs);
  }

  #onArrival(received: PulsarReceived): void {
    this.#receives.arrived(received);
    void this.#partitionWatch.check(received);
    if (this.#crashNotes && !this.#book.stopped.aborted) {
      this.#recordIfInherited(this.#crashNotes, received);
    }
    // Skip a message that was settled before its batch was redelivered, and a copy that is meant
    // for another subscription.
    const isAlreadySettled = this.#batches.arrived(received);
    if (isAlreadySettled || isForAnotherSubscription(received, this.#addressee)) {
      this.#receives.skipped();
      this.#acknowledge(received);
    } else {
      const { warnings, connections: { options: { subscriptionType } } } = this.#setup;
      const isDuplicate = this.#duplicateDetector.arrived(received);
      if (isDuplicate) warnings.deliveredTwice(subscriptionType);
      if (!isShared(subscriptionType) && hasDelay(received)) {
        warnings.delayIgnored(subscriptionType);
      }
      const mayHold = isShared(subscriptionType) && !this.#book.options.snapshot;
      if (!mayHold || !this.#earlyMessages.holdIfEarly(received)) this.#buffer.push(received);
      if (this.#book.options.fair) this.#adjustFairPermitLimit(received);
    }
    this.#receives.sendPermits();
    this.#batchFinisher.arrived();
  }

  /**
   * More permits leave more messages in the buffer, where a fair worker cannot choose among them.
   * So its permit limit rises only while `#handOver` can republish the arrivals for other workers.
   */
  #adjustFairPermitLimit(received: PulsarReceived): void {
    if (this.#handOver !== undefined && this.#canRepublish(received)) this.#flow.raisePermitLimit();
    else this.#flow.resetPermitLimit();
    this.#handOver?.start();
  }

  /**
   * The next arrivals after another worker's crash are probably _inherited_ from that worker, and
   * may crash this process too. So the buffer delivers nothing until their ids are in the notes.
   */
  #recordIfInherited(notes: CrashNotes, received: PulsarReceived): void {
    // If the messages of a key run one at a time, only the first of each key starts immediately.
    // So when the admin API is slow, the notes list only that message.
    const runsKeysSerially = this.ordered && (this.#book.options.batchSize ?? 1) === 1;
    // A redelivery makes the notes check for dead workers. More messages may arrive during that
    // check, so afterwards list the whole buffer.
    const crashCheck = notes.arrived(received);
    const notesWritten = crashCheck?.then(async () => {
      await Promise.all(
        this.#buffer.messages.map((buffered) =>
          notes.listIfFromCrashedWorker(buffered, runsKeysSerially)
        ),
      );
    }) ?? notes.listIfFromCrashedWorker(received, runsKeysSerially);
    if (notesWritten !== undefined) this.#buffer.hold(this.#awaitNotes(notesWritten));
  }

  /**
   * Settles a delivery, and updates the crash notes. The settlement `return` requeues the message
   * itself, and is `unstarted` if no handler has run. `retry` replaces the message with a copy that
   * has a new attempt count, and `release` replaces it with a copy that has the same body.
   */
  settle(
    entry: BookEntry<Arrival>,
    settlement: SourceSettlement,
  ): SettleResult | Promise<SettleResult> {
    const { delivery, handle: { received } } = entry;
    if (settlement.kind === "return" && settlement.unstarted) {
      const result = this.#requeues.requeueUncounted(received);
      if (!this.#crashNotes?.isInSoloRun(received)) return result;
      return this.#awaitNotes(this.#crashNotes.cancelSoloRun(delivery.crashes!)).then(() => result);
    }
    this.#crashNotes?.settled(received);
    const result = this.#applySettlement(entry, settlement);
    if (delivery.crashes === undefined) return result;
    // The suspect has been settled, so the next crash must not be blamed on it.
    return Promise.resolve(result).finally(() =>
      this.#awaitNotes(this.#crashNotes!.clearSuspect(received))
    );
  }

  #applySettlement(
    entry: BookEntry<Arrival>,
    settlement: SourceSettlement,
  ): SettleResult | Promise<SettleResult> {
    const { delivery, handle: { received } } = entry;
    switch (settlement.kind) {
      case "ack":
        return this.#acknowledgeDelivery(received);
      case "return":
        return this.#requeues.requeueAfterDelay(received);
      case "retry": {
        const { body, attempts, delayMs } = settlement;
        const copy = toMessage({ body, from: delivery, delayMs }, received, attempts);
        return this.#publishThenAcknowledge(entry, delivery.queue, this.#addressToSelf(copy));
      }
      case "release": {
        const copy = toMessage(
          { body: delivery.body, from: delivery, delayMs: settlement.delayMs },
          received,
        );
        return this.#publishThenAcknowledge(entry, delivery.queue, this.#addressToSelf(copy));
      }
      case "deadLetter": {
        // A message that was rejected for its schema version keeps that version as a dead letter.
        // Contract: G25, P16.
        const outgoing = outgoingRecord(delivery, settlement);
        const deadLetter = toMessage(outgoing, received);
        // When a dead letter is too large, the worker falls back to the original bytes
        // (`verbatim`). Addressing adds a property, which could make those too large as well.
        return this.#publishThenAcknowledge(
          entry,
          settlement.queue,
          outgoing.verbatim ? deadLetter : this.#addressToSelf(deadLetter),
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
    if (this.#crashNotes?.isInSoloRun(received)) void this.#crashNotes.clearSuspect(received);
    this.#requeues.forgotten(received);
  }

  /** A no-op: the broker requeues a closed consumer's unacknowledged messages. Contract: P20. */
  giveBack(): void {}

  stop(): void {
    this.#buffer.waiters.clear();
    this.#handOver?.stopped();
  }

  async close(): Promise<void> {
    this.#setup.lastClosed.set(this.#book.queue, this.#workerName);
    await this.#handOver?.close();
    const nameRemoval = this.#crashNotes?.leave(this.#workerName);
    if (nameRemoval) await this.#awaitNotes(nameRemoval, NAME_REMOVAL_TIMEOUT_MS);
    // No handler will settle anything now, so finish "all" messages, even the delivered ones.
    await this.#batchFinisher.finish(this.#connection, "all");
    // A name that outlasts its consumer looks like a crash. If the notes list messages that this
    // worker inherited, those would become suspects, so the removal is worth a longer wait.
    if (nameRemoval && this.#crashNotes!.listsInherited && this.#connection.current !== undefined) {
      await this.#awaitNotes(nameRemoval, SLOW_LEAVE_TIMEOUT_MS);
    }
    await this.#closeConsumer();
    this.#earlyMessages.clear();
    this.#buffer.clear();
    if (this.#crashNotes) {
      await this.#awaitNotes(this.#crashNotes.confirmLeave(), CONFIRM_REMOVAL_TIMEOUT_MS);
    }
  }

  /**
   * Closes the consumer gracefully. A broker that is briefly frozen has not read the last
   * acknowledgements, and loses them if the socket is destroyed. So the close may wait for the
   * broker's answer until `keepAliveMs` after the last acknowledgement.
   *
   * The shutdown timeout limits this wait. A `consume` that finishes by itself waits only one
   * second, and then warns.
   */
  #closeConsumer(): Promise<void> {
    const deadlineMs = this.#lastAckAtMs + this.#setup.connections.options.keepAliveMs;
    return this.#connection.close(this.#book.ended, deadlineMs - this.#clock.elapsed());
  }

  /** Waits for work on the crash notes, but only up to a timeout: the admin API may be slow. */
  async #awaitNotes(work: Promise<void>, timeoutMs: number = NOTES_TIMEOUT_MS): Promise<void> {
    await sleep(this.#clock, timeoutMs, raceAbort(work, this.#book.ended, () => {}));
  }

  #createHandOver(): HandOver {
    const { admin, publisher } = this.#setup;
    const { queue, ended, options: { fair, prefetch } } = this.#book;
    return new HandOver({
      clock: this.#clock,
      buffer: this.#buffer,
      connection: this.#connection,
      maxKept: fair ? fairPermitLimit(prefetch) : Infinity,
      prefetch,
      mayCopy: (received) => this.#canRepublish(received),
      hasIdleConsumer: (signal) => admin.hasIdleConsumer(this.#topic, this.#workerName, signal),
      countReady: async () => (await cheapSize(admin, this.#topic)).ready,
      copy: (messages) =>
        publisher.publish(
          queue,
          messages.map((message) => this.#addressToSelf(toUndelayedCopy(message))),
          ended,
        ),
      acknowledge: (received) => this.#acknowledge(received),
    });
  }

  /**
   * True if a republished copy may replace the message. A redelivered or crashed message would lose
   * its counts in a copy, and the messages of a batch are left to `#batchFinisher`.
   */
  #canRepublish(received: PulsarReceived): boolean {
    return received.redeliveryCount === 0 && !received.batch &&
      !this.#crashNotes?.crashesOf(received);
  }

  /** Turns a message into a delivery as it leaves the buffer, and enters it in the book. */
  #toBookedDelivery(received: PulsarReceived, hasOrderingUnit: boolean): Delivery {
    let delivery = toDelivery(this.#book.queue, received, hasOrderingUnit);
    const crashes = this.#crashNotes?.crashesOf(received) ?? 0;
    if (crashes > 0) delivery = { ...delivery, crashes };
    // Messages with the same `orderingUnit` run in order. A worker also settles every delivery that
    // has a unit before it resubscribes, so that later messages of a key cannot overtake it. A
    // separate unit for each delivery has only the second effect.
    if (!this.ordered && this.#book.options.ordersKeys) {
      this.#lastOrderingUnit++;
      delivery = { ...delivery, orderingUnit: `message ${this.#lastOrderingUnit}` };
    }
    if (this.#book.options.snapshot) {
      // Tools that export or move the message also need its Pulsar metadata.
      const { options } = this.#setup.connections;
      withOriginal(delivery, originalOf(received, (topic) => queueOfTopic(topic, options)));
    }
    this.#receives.delivered();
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
    this.#receives.consumerLost();
    this.#lastAckAtMs = -Infinity;
    this.#earlyMessages.clear();
    this.#buffer.clear();
    this.#book.lose(cause);
    this.#buffer.waiters.clear(connectionError(this.#action, cause));
  }

  /** Pulsar delivers a copy to every subscription of its topic. Marks it so that others skip it. */
  #addressToSelf(copy: PulsarOutgoing): PulsarOutgoing {
    return addressTo(copy, this.#addressee);
  }

  #acknowledge(received: PulsarReceived): void {
    this.#connection.current?.acknowledge(received);
    this.#lastAckAtMs = this.#clock.elapsed();
    this.#batches.acknowledged(received);
  }

  /**
   * Acknowledges a delivery. During a stop, also finishes the partly acknowledged batches, because
   * a stopping worker allows more time for a settlement than for `close`. Messages that were
   * already delivered are left out, since their handlers may still be running.
   */
  #acknowledgeDelivery(received: PulsarReceived): "settled" | Promise<"settled"> {
    this.#acknowledge(received);
    this.#buffer.release(received);
    if (received.batch === undefined || !this.#book.stopped.aborted) return "settled";
    return this.#batchFinisher.finish(this.#connection, "undelivered").then(() => "settled");
  }

  /** Writes a copy or dead letter, then acknowledges the original. Contract: G36, P11, P13, P14. */
  async #publishThenAcknowledge(
    entry: BookEntry<Arrival>,
    queue: string,
    message: PulsarOutgoing,
  ): Promise<SettleResult> {
    const { publisher } = this.#setup;
    const isStillOurs = await this.#book.write(entry, queue, async (signal) => {
      if (queue !== this.#book.queue) {
        return await this.#subscriptionKeeper.publishDeadLetter(publisher, queue, message, signal);
      }
      // If the topic was deleted and created again, the copy must wait for its new subscription.
      const partitionCheck = this.#partitionWatch.check(entry.handle.received);
      if (partitionCheck !== undefined) await raceAbort(partitionCheck, signal);
      return await publisher.publish(queue, [message], signal);
    });
    // If the consumer was lost meanwhile, the broker redelivers the original as well as the copy.
    return isStillOurs ? this.#acknowledgeDelivery(entry.handle.received) : "expired";
  }
}
