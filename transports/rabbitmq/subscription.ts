/**
 * Receives and settles the messages of one RabbitMQ queue.
 *
 * A `Consumer` owns the channel, and keeps arriving messages in its _buffer_ until the worker
 * receives them. The worker then settles each message:
 *
 * - `ack` removes the message.
 * - `return` requeues it immediately, usually with a `basic.nack`.
 * - `retry`, `release` (a requeue of the unchanged body, perhaps delayed) and `deadLetter` publish
 *   a _replacement_, and acknowledge the original once that is confirmed. The replacement is a
 *   _copy_ on the same queue, or a _record_ on the dead-letter queue (`replacements.ts`).
 *
 * Most of the remaining code deals with quorum queues. They count every redelivery, even after a
 * harmless requeue, and drop a message that exceeds their delivery limit. So as the count rises:
 *
 * 1. If the message has to be requeued, it goes back as a copy, which the broker counts from 0.
 * 2. It becomes a _suspect_: it may be crashing workers, so the worker runs it alone.
 * 3. If dead-lettering is on, it is dead-lettered without running its handler.
 *
 * A _snapshot_ is a subscription for tools such as a redrive. It receives only the messages that
 * were in the queue at its start. A _companion_ is an optional store alongside the broker, which
 * can count crashes and hold delayed retries. `Contract:` cites the BabelQueue wire contract.
 *
 * @module
 */

import {
  type Book,
  type BookEntry,
  combineSignals,
  type Delivery,
  raceAbort,
  type SettleResult,
  sleep,
  type Source,
  type SourceSettlement,
  withOriginal,
} from "@bq/core/transport";
import type { Queues } from "./publishing/queues.ts";
import { type ReportedLimit, UNKNOWN_LIMIT } from "./connecting/management.ts";
import type { RabbitMessage, RabbitProperties } from "./client.ts";
import type { BrokerConnection } from "./connection.ts";
import type { Arrival } from "./receiving/consumer_channel.ts";
import {
  asCountedRedelivery,
  brokerCountOf,
  carriedCountOf,
  type CountThresholds,
  countThresholdsOf,
  mustReturnAsCopy,
  safePeeksLeft,
  thresholdsForTool,
  withCountHeader,
} from "./receiving/delivery_limit.ts";
import type { Consumer } from "./receiving/consumer.ts";
import { handlerTimeoutOn } from "./receiving/consumer_timeout.ts";
import type { GuaranteeWarnings } from "./receiving/guarantee_warnings.ts";
import { brokerVersionOf } from "./internals.ts";
import {
  acquiredCountOf,
  copyProperties,
  deliveryOf,
  hasDeliveryCount,
  recordProperties,
  requeuedProperties,
  verbatimProperties,
} from "./message.ts";
import { userOf } from "./options.ts";
import { originalOf } from "./receiving/original.ts";
import { OwnCopies } from "./receiving/own_copies.ts";
import { PullConsumer } from "./receiving/pull.ts";
import { PushConsumer } from "./receiving/push.ts";
import { Replacements, type ReplacementSetup } from "./receiving/replacements.ts";
import { SnapshotRequeues } from "./receiving/snapshot_requeues.ts";

/**
 * After a stop, buffered messages are held for up to this long, so that the worker can requeue its
 * own, older messages first. A quorum queue redelivers messages in the order they were requeued.
 */
const BUFFER_HOLD_MS = 1_250;

/** How many held copies a closing snapshot republishes at a time. A crash may duplicate these. */
const REPUBLISH_BATCH_SIZE = 100;

/** A connection for receiving or for publishing, and the queues that are prepared on it. */
export interface ConnectionWithQueues {
  readonly broker: BrokerConnection;
  readonly queues: Queues;
}

export interface SourceSetup extends ReplacementSetup {
  readonly receiving: ConnectionWithQueues;
  readonly guaranteeWarnings: GuaranteeWarnings;
  /** The tools' locks. A snapshot reports its progress, so that other tools keep waiting. */
  readonly turns: { recordActivity(queue: string): void };
}

/** What a subscription has learned about its queue before it starts. */
export interface QueueTraits {
  /** For a snapshot, the number of messages in the queue at its start. */
  readonly maxDeliveries: number | undefined;
  /** For a snapshot, the queue's delivery limit according to the management API. */
  readonly reportedLimit: ReportedLimit | undefined;
  /**
   * If true, the prefetch limit stays at the option `prefetch`, by default one message per handler.
   * Otherwise it follows `resize`, and each change replaces the AMQP consumer.
   */
  readonly hasFixedPrefetch: boolean;
  /** True if the queue is known to have a single active consumer. */
  readonly isSingleActive: boolean;
}

/** Receives from one queue. Each delivery's handle, `Arrival`, is its message and its channel. */
export class RabbitmqSource implements Source<Arrival> {
  readonly consumer: Consumer;
  readonly maxDeliveries: number | undefined;
  /** The copies that a snapshot holds when a priority brings them back early. */
  readonly ownCopies: OwnCopies | undefined;
  /** Sets the prefetch limit. Absent if the limit is fixed, or if the consumer polls. */
  declare readonly resize?: (window: number) => void;
  /**
   * Tracks the unsettled deliveries. Its `stopped` signal aborts when receiving stops, and `ended`
   * aborts when the subscription may no longer wait for the broker.
   */
  readonly #book: Book<Arrival>;
  readonly #replacements: Replacements;
  readonly #snapshotRequeues: SnapshotRequeues | undefined;
  readonly #setup: SourceSetup;
  /** The login's user name, if known. A copy may keep `user_id` only if it equals this. */
  readonly #username: string | undefined;
  /**
   * The delivery counts at which a message is requeued as a copy (`copyAt`), runs alone
   * (`suspectAt`), and is dead-lettered by the worker (`giveUpAt`). `limit` is the broker's own limit.
   */
  readonly #thresholds: CountThresholds;
  readonly #hasFixedPrefetch: boolean;
  /** Cuts short the wait of `BUFFER_HOLD_MS` after a stop. */
  readonly #bufferHoldAbort: AbortController = new AbortController();
  /** Set by `stop`. Resolves when the buffered messages have been requeued. */
  #bufferRequeued: Promise<void> | undefined;
  /** True if the worker has settled a message with `return` since the last `flush`. */
  #hasReturnsSinceFlush = false;
  #hasReceived = false;
  /** True if the latest message received was a redelivery from a quorum queue. */
  #lastWasQuorumRedelivery = false;

  constructor(
    book: Book<Arrival>,
    setup: SourceSetup,
    { maxDeliveries, reportedLimit = UNKNOWN_LIMIT, hasFixedPrefetch, isSingleActive }: QueueTraits,
  ) {
    const { context, options, receiving, turns } = setup;
    const { queue, options: { snapshot, ordersKeys } } = book;
    this.#setup = setup;
    this.#book = book;
    this.maxDeliveries = maxDeliveries;
    this.#hasFixedPrefetch = hasFixedPrefetch;
    this.#username = userOf(options);
    const thresholds = countThresholdsOf(options, receiving.broker.connection, ordersKeys);
    this.#thresholds = snapshot ? thresholdsForTool(thresholds, reportedLimit.limit) : thresholds;
    const requeue = (arrived: Arrival): Promise<unknown> =>
      book.track(this.giveBack(arrived, this.#needsCopyForFairness(arrived)));
    const consumerSetup = { book, context, ...receiving, requeue };
    const ownCopies = snapshot ? new OwnCopies(queue, this.#thresholds.limit, context) : undefined;
    this.ownCopies = ownCopies;
    this.#replacements = new Replacements(book, setup, ownCopies);
    if (snapshot) {
      const { mayBeZero } = reportedLimit;
      this.#snapshotRequeues = new SnapshotRequeues(book, receiving.queues, context, mayBeZero);
    }
    // A snapshot must notice that the queue is empty, which only `basic.get` reports.
    if (options.receive === "get" || snapshot) {
      const onFetch = (readyCount: number): void => {
        turns.recordActivity(queue);
        this.#snapshotRequeues?.recordFetch(readyCount);
      };
      const snapshotSetup = ownCopies && { ownCopies, onFetch };
      this.consumer = new PullConsumer(consumerSetup, options.pollIntervalMs, snapshotSetup);
    } else {
      const { prefetch, window = prefetch } = book.options;
      const initialWindow = hasFixedPrefetch ? prefetch : window;
      const consumer = new PushConsumer(consumerSetup, initialWindow, isSingleActive);
      this.consumer = consumer;
      if (!hasFixedPrefetch) this.resize = (size) => consumer.resize(size);
    }
    const { declare } = options;
    const isQuorum = typeof declare === "object" && declare.arguments["x-queue-type"] === "quorum";
    if (isQuorum) this.#warnOfQuorumOrder();
  }

  /**
   * True if the worker must not prefetch. With one handler, users expect messages in queue order,
   * but a quorum queue redelivers in the order of the requeues: if A and B await redelivery, and A
   * is prefetched and requeued, B overtakes A. So prefetch stays off until the redeliveries end.
   */
  get fixedWindow(): boolean {
    return this.#hasFixedPrefetch ||
      (this.#lastWasQuorumRedelivery && this.#book.options.concurrency === 1);
  }

  handlerTimeoutOf(timeoutMs: number): number {
    return handlerTimeoutOn(brokerVersionOf(this.#setup.receiving.broker.connection), timeoutMs);
  }

  async receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const arrivals = await this.consumer.receive(max, this.#book.options.snapshot ? 0 : waitMs);
    // Skip messages whose channel has closed meanwhile, because the broker has requeued them.
    return arrivals.filter(({ consumerChannel }) => consumerChannel === this.consumer.current)
      .map((arrived) => {
        let delivery = this.#buildDelivery(arrived.message);
        if (this.#book.options.snapshot) {
          // A tool that only peeks at a message requeues it, which raises its count. Tell the tool
          // how many more peeks are safe, and attach the native properties for an export.
          const { routedTo, ...withoutRoutedTo } = delivery;
          delivery = { ...withoutRoutedTo, deliveriesLeft: this.#countSafePeeks(arrived.message) };
          // `routedTo` is the queue to which an exchange routed the message. Drop it if it names
          // this queue, because a message that a tool moves out no longer belongs here. This queue
          // may even be a dead-letter queue that another client fills through an exchange.
          if (routedTo !== undefined && routedTo !== delivery.queue) {
            delivery = { ...delivery, routedTo };
          }
          withOriginal(delivery, originalOf(arrived.message, this.#username, routedTo));
        }
        return this.#book.enter(delivery, arrived);
      });
  }

  settle(
    entry: BookEntry<Arrival>,
    settlement: SourceSettlement,
  ): SettleResult | Promise<SettleResult> {
    const { delivery: { queue, body }, handle: { message, consumerChannel } } = entry;
    switch (settlement.kind) {
      case "ack":
        consumerChannel.acks.ack(message);
        return "settled";
      case "return":
        if (this.#shouldRequeueOnClose(message)) return "settled";
        this.#hasReturnsSinceFlush = true;
        return this.giveBack(entry.handle).then((wasRequeued) =>
          wasRequeued ? "settled" : "expired"
        );
      case "retry": {
        const { body, attempts, delayMs } = settlement;
        const properties = copyProperties(message, body, attempts, this.#username);
        return this.#replacements.replaceAndAck(entry, settlement, {
          place: { queue, delayMs, mayWaitInWorker: true },
          body,
          properties,
        });
      }
      case "release": {
        const { delayMs } = settlement;
        const properties = this.#withCarriedCount(
          message,
          copyProperties(message, body, undefined, this.#username),
        );
        return this.#replacements.replaceAndAck(entry, settlement, {
          place: { queue, delayMs, mayWaitInWorker: true },
          body,
          properties,
        });
      }
      case "deadLetter": {
        const place = { queue: settlement.queue, deadLetters: true };
        const properties = recordProperties(message, settlement);
        return this.#replacements.replaceAndAck(entry, settlement, {
          place,
          body: settlement.record,
          properties,
        });
      }
    }
  }

  flush(): void {
    this.consumer.current?.acks.flush();
    // The stopping worker has requeued its own messages, so the buffered messages may now follow.
    if (this.#hasReturnsSinceFlush && this.#book.stopped.aborted) this.#bufferHoldAbort.abort();
    this.#hasReturnsSinceFlush = false;
  }

  /**
   * Requeues a message with a `basic.nack`. A quorum queue counts that towards its limit, so a
   * message with a high count goes to the end of the queue as a copy instead. Never rejects.
   *
   * @param asCopy True forces a copy, regardless of the count.
   * @returns True if this call requeued the message. False if the channel or the subscription
   *   closed first, in which case the broker requeues the message by itself.
   */
  async giveBack(arrived: Arrival, asCopy: boolean = false): Promise<boolean> {
    const { message, consumerChannel } = arrived;
    const { stopped, ended } = this.#book;
    this.#replacements.abort(arrived);
    const needsCopy = asCopy ||
      mustReturnAsCopy(this.#totalDeliveryCount(message), this.#thresholds);
    if (!needsCopy) {
      this.#snapshotRequeues?.recordNack();
      return consumerChannel.nack(message);
    }
    // Wait until the consumer is cancelled, or the copy could be delivered here again.
    if (stopped.aborted) await raceAbort(this.consumer.untilArrivalsEnd(), ended, () => {});
    // A tool's copy keeps `x-death`, which records why the broker dead-lettered the message.
    const properties = this.#withCarriedCount(
      message,
      this.#book.options.snapshot
        ? verbatimProperties(message, this.#username)
        : requeuedProperties(message.properties, this.#username),
    );
    const { signal, end } = combineSignals([consumerChannel.dead, ended]);
    const copying = this.#replacements.requeueAsCopy(arrived, properties, signal);
    const wasRequeued = await copying.finally(end);
    if (wasRequeued) this.#snapshotRequeues?.recordCopy();
    return wasRequeued;
  }

  /**
   * Called before a suspect runs. If it crashes the worker, the count rises for every message that
   * is unacknowledged on this channel. So wait until the other messages' settlements are sent.
   */
  async runsAlone({ handle: { consumerChannel } }: BookEntry<Arrival>): Promise<void> {
    if (this.#book.stopped.aborted) await this.requeueBuffer();
    await consumerChannel.acks.flushNow();
  }

  async stop(): Promise<void> {
    const { consumer } = this;
    consumer.stop();
    const waitMs = consumer.inFlight > 0 ? BUFFER_HOLD_MS : 0;
    this.#bufferRequeued = consumer.untilArrivalsEnd().then(async () => {
      if (waitMs > 0 && consumer.buffered > 0) {
        await sleep(this.#setup.context.clock, waitMs, this.#bufferHoldAbort.signal);
      }
      await consumer.requeueBuffer();
    });
    await consumer.untilArrivalsEnd();
  }

  /** After a stop, requeues the buffered messages without further delay, and waits for that. */
  async requeueBuffer(): Promise<void> {
    this.#bufferHoldAbort.abort();
    await this.#bufferRequeued;
  }

  async close(): Promise<void> {
    await this.requeueBuffer();
    if (this.ownCopies !== undefined) await this.#republishHeld(this.ownCopies);
    // A snapshot leaves messages unacknowledged on purpose: see `#shouldRequeueOnClose`.
    if (this.#snapshotRequeues) await this.#snapshotRequeues.closeChannel(this.consumer);
    else await this.consumer.current?.close();
  }

  /** Replaces each held copy with a fresh one, so that the broker does not redeliver it. */
  async #republishHeld({ held }: OwnCopies): Promise<void> {
    while (held.length > 0) {
      const batch = held.splice(0, REPUBLISH_BATCH_SIZE);
      await Promise.all(batch.map((arrived) => this.giveBack(arrived, /* asCopy */ true)));
      await this.consumer.current?.acks.flushNow();
      this.#setup.turns.recordActivity(this.#book.queue);
    }
  }

  /**
   * With the `fair` option, the worker moves the queue's backlog into the companion, to schedule it
   * fairly across keys. It never moves a redelivered message, since that would hide the broker's
   * count. A nack would flag a surplus prefetched message as redelivered, so a copy is used.
   */
  #needsCopyForFairness({ message }: Arrival): boolean {
    const { options: { fair = false }, stopped } = this.#book;
    return fair && !stopped.aborted && !this.#wasDeliveredBefore(message);
  }

  /**
   * Returns true if a snapshot should leave a message unacknowledged until its channel closes, to
   * keep the order. On RabbitMQ 3, a quorum queue without a delivery limit requeues a nacked
   * message at its tail, but a closed channel's messages at its head.
   */
  #shouldRequeueOnClose(message: RabbitMessage): boolean {
    return this.#book.options.snapshot === true && this.#thresholds.limit === Infinity &&
      this.#countSafePeeks(message) > 0 &&
      brokerVersionOf(this.#setup.receiving.broker.connection)?.startsWith("3.") === true;
  }

  /**
   * Builds a delivery, and translates a quorum queue's delivery count for the worker. It also
   * updates `#lastWasQuorumRedelivery`, and may emit warnings.
   */
  #buildDelivery(message: RabbitMessage): Delivery {
    const { queue, options } = this.#book;
    const baseDelivery = deliveryOf(queue, message);
    this.#lastWasQuorumRedelivery = message.fields.redelivered === true &&
      hasDeliveryCount(message.properties.headers);
    if (!this.#hasReceived) {
      this.#hasReceived = true;
      const isUncountedRedelivery = message.fields.redelivered === true &&
        !this.#lastWasQuorumRedelivery;
      this.#setup.guaranteeWarnings.warnIfCrashLoop(queue, isUncountedRedelivery, options);
    }
    if (!this.#wasDeliveredBefore(message)) return baseDelivery;
    const count = this.#totalDeliveryCount(message);
    // A classic queue flags a redelivery, but does not count it.
    if (!this.#lastWasQuorumRedelivery && count === 0) {
      return { ...baseDelivery, redelivered: true };
    }
    this.#warnOfQuorumOrder();
    const { limit, giveUpAt } = this.#thresholds;
    // Without a dead-letter queue, the message is left to the broker, whose policy may have a
    // higher limit or a dead-letter exchange.
    const mayBeDeleted = options.deadLetterQueue === undefined && count >= giveUpAt &&
      limit !== Infinity;
    if (mayBeDeleted) this.#warnOfDeliveryLimit(message, count);
    const counts = { count, brokerCount: brokerCountOf(message) };
    return asCountedRedelivery(baseDelivery, counts, this.#thresholds, options);
  }

  #warnOfDeliveryLimit(message: RabbitMessage, count: number): void {
    const { queue } = this.#book;
    const { messageId = "" } = message.properties;
    const warning = `message '${messageId}' on '${queue}' was delivered ${count} times and never ` +
      "acknowledged. At the delivery limit, a quorum queue with no dead-letter exchange " +
      "deletes the message. To keep such messages as dead letters, remove the 'deadLetter' " +
      "setting that turns them off";
    this.#setup.context.emit({ type: "warning", code: "deliveryLimit", message: warning });
  }

  /**
   * Returns how many more times a tool may safely peek at a message and requeue it. On RabbitMQ
   * 4.3, a requeue does not count towards the limit. But a second requeue still moves the message
   * after the other requeued messages, so requeues are counted there too.
   */
  #countSafePeeks(message: RabbitMessage): number {
    const count = Math.max(this.#totalDeliveryCount(message), acquiredCountOf(message));
    return safePeeksLeft(count, this.#thresholds);
  }

  /** Returns the broker's count of earlier deliveries, plus the count in a copy's header. */
  #totalDeliveryCount(message: RabbitMessage): number {
    return brokerCountOf(message) + (carriedCountOf(message, this.#thresholds) ?? 0);
  }

  /**
   * The broker treats a copy as a new message, so a suspect's copy carries its count in a header.
   * With a companion, the copy of any other redelivered message carries 0. That marks it as
   * previously delivered, so that its crashes are looked up in the companion.
   */
  #withCarriedCount(message: RabbitMessage, properties: RabbitProperties): RabbitProperties {
    const count = this.#totalDeliveryCount(message);
    if (count >= this.#thresholds.suspectAt) return withCountHeader(properties, count);
    return this.#book.options.countsCrashes && this.#wasDeliveredBefore(message)
      ? withCountHeader(properties, 0)
      : properties;
  }

  #wasDeliveredBefore(message: RabbitMessage): boolean {
    return message.fields.redelivered === true ||
      carriedCountOf(message, this.#thresholds) !== undefined;
  }

  /** If the worker promises an order per key, warns that a quorum queue may break it. */
  #warnOfQuorumOrder(): void {
    const { queue, options: { ordersKeys } } = this.#book;
    if (ordersKeys) this.#setup.guaranteeWarnings.quorumOrder(queue, this.#thresholds.copyAt);
  }
}
