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
 *   _copy_ on the same queue, or a _record_ on the dead-letter queue.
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
  backOffMs,
  type Book,
  type BookEntry,
  type Delivery,
  firstOf,
  isTooLargeError,
  Once,
  type PublishOutcome,
  type Settlement,
  type SettleResult,
  sleep,
  type Source,
  type SourceSettlement,
  type TransportContext,
  withOriginal,
  withTimeout,
} from "@bq/core/transport";
import type { Queues } from "./publishing/queues.ts";
import type { RabbitMessage, RabbitProperties } from "./client.ts";
import type { BrokerConnection } from "./connection.ts";
import type { Arrival } from "./receiving/consumer_channel.ts";
import { NoDelayError } from "./publishing/delay_queues.ts";
import {
  brokerCountOf,
  carriedCountOf,
  type CountThresholds,
  countThresholdsOf,
  mustReturnAsCopy,
  safePeeksLeft,
  withCountHeader,
} from "./receiving/delivery_limit.ts";
import type { Consumer } from "./receiving/consumer.ts";
import { handlerTimeoutOn } from "./receiving/consumer_timeout.ts";
import type { GuaranteeWarnings } from "./receiving/guarantee_warnings.ts";
import { brokerVersionOf } from "./internals.ts";
import { LengthLimit } from "./publishing/length_limit.ts";
import type { Management } from "./connecting/management.ts";
import {
  acquiredCountOf,
  copyProperties,
  deliveryOf,
  hasDeliveryCount,
  recordProperties,
  requeuedProperties,
} from "./message.ts";
import { type ResolvedOptions, userOf } from "./options.ts";
import { originalOf } from "./receiving/original.ts";
import { OwnCopies } from "./receiving/own_copies.ts";
import { type Draft, Publication } from "./publishing/publication.ts";
import type { Publisher } from "./publisher.ts";
import { PullConsumer } from "./receiving/pull.ts";
import { PushConsumer } from "./receiving/push.ts";
import { routedToOf, withRoutedTo } from "./receiving/routed_to.ts";

/**
 * Maximum time that a retry waits in this process if the broker cannot delay it. The message stays
 * unacknowledged meanwhile, so this must be below the broker's `consumer_timeout`.
 */
const MAX_LOCAL_DELAY_MS = 30_000;

/** Timeout for publishing a retry's copy after it has waited in this process. */
const DELAYED_PUBLISH_TIMEOUT_MS = 25_000;

/**
 * After a stop, buffered messages are held for up to this long, so that the worker can requeue its
 * own, older messages first. A quorum queue redelivers messages in the order they were requeued.
 */
const BUFFER_HOLD_MS = 1_250;

/** Maximum backoff before a refused copy is published again. */
const MAX_COPY_BACKOFF_MS = 5_000;

/** How many times a closing snapshot checks whether its messages are back on the queue. */
const MAX_REQUEUE_POLLS = 50;
const REQUEUE_POLL_MS = 20;

/** A connection for receiving or for publishing, and the queues that are prepared on it. */
export interface ConnectionWithQueues {
  readonly broker: BrokerConnection;
  readonly queues: Queues;
}

/** The dependencies of a {@linkcode RabbitmqSource}. */
export interface SourceSetup {
  readonly context: TransportContext;
  readonly options: ResolvedOptions;
  readonly receiving: ConnectionWithQueues;
  readonly replacementPublisher: Publisher;
  readonly guaranteeWarnings: GuaranteeWarnings;
  readonly management: Management | undefined;
  /** Set once any queue of this transport is known to reject publishes at `max-length-bytes`. */
  readonly byteLimit: { isKnown: boolean };
}

/** What a subscription has learned about its queue before it starts. */
export interface QueueTraits {
  /** For a snapshot, the number of messages in the queue at its start. */
  readonly maxDeliveries: number | undefined;
  /**
   * If true, the prefetch limit stays at the option `prefetch`, by default one message per handler.
   * Otherwise it follows `resize`, and each change replaces the AMQP consumer.
   */
  readonly hasFixedPrefetch: boolean;
  /** True if the queue is known to have a single active consumer. */
  readonly isSingleActive: boolean;
}

/** A replacement (copy or record) that awaits its confirm. Aborting `abortController` gives up on it. */
interface PendingReplacement {
  readonly copy: Publication;
  readonly abortController: AbortController;
  readonly outcome: Promise<PublishOutcome>;
}

/** Receives from one queue. Each delivery's handle, `Arrival`, is its message and its channel. */
export class RabbitmqSource implements Source<Arrival> {
  readonly consumer: Consumer;
  readonly maxDeliveries: number | undefined;
  /** The copies that a snapshot skips when a priority brings them back early. */
  readonly ownCopies: OwnCopies | undefined;
  /** Sets the prefetch limit. Absent if the limit is fixed, or if the consumer polls. */
  declare readonly resize?: (window: number) => void;
  /**
   * Tracks the unsettled deliveries. Its `stopped` signal aborts when receiving stops, and `ended`
   * aborts when the subscription may no longer wait for the broker.
   */
  readonly #book: Book<Arrival>;
  readonly #pendingReplacements: WeakMap<Arrival, PendingReplacement> = new WeakMap();
  readonly #setup: SourceSetup;
  /** The login's user name, if known. A copy may keep `user_id` only if it equals this. */
  readonly #username: string | undefined;
  /**
   * The delivery counts at which a message is requeued as a copy (`copyAt`), runs alone
   * (`suspectAt`), and is dead-lettered by the worker (`giveUpAt`). `limit` is the broker's own limit.
   */
  readonly #thresholds: CountThresholds;
  /** Detects that the queue may be too full to take a delayed copy when it is due. */
  readonly #lengthLimit: LengthLimit;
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
  readonly #emittedWarnings: Once = new Once();

  constructor(
    book: Book<Arrival>,
    setup: SourceSetup,
    { maxDeliveries, hasFixedPrefetch, isSingleActive }: QueueTraits,
  ) {
    const { context, options, receiving } = setup;
    this.#setup = setup;
    this.#book = book;
    this.maxDeliveries = maxDeliveries;
    this.#hasFixedPrefetch = hasFixedPrefetch;
    this.#username = userOf(options);
    this.#lengthLimit = new LengthLimit(book.queue, {
      options,
      queues: receiving.queues,
      management: setup.management,
      clock: context.clock,
      onByteLimit: ({ message, cure: remedy }) => {
        setup.byteLimit.isKnown = true;
        // If there is a companion (`countsCrashes`), it holds the delayed retries from now on, so
        // the user needs no warning.
        if (book.options.countsCrashes || !this.#emittedWarnings.first("byteLimit")) return;
        context.emit({ type: "warning", code: "delayFallback", message: `${message}; ${remedy}` });
      },
    });
    this.#thresholds = countThresholdsOf(
      options,
      receiving.broker.connection,
      book.options.ordersKeys,
    );
    const requeue = (arrived: Arrival): Promise<unknown> =>
      book.track(this.giveBack(arrived, this.#needsCopyForFairness(arrived)));
    const consumerSetup = { book, context, ...receiving, requeue };
    // A skipped copy is requeued, so a queue that allows no redelivery would delete it.
    const maySkipCopies = book.options.snapshot && safePeeksLeft(0, this.#thresholds) > 0;
    this.ownCopies = maySkipCopies ? new OwnCopies(book.queue) : undefined;
    // A snapshot must notice that the queue is empty, which only `basic.get` reports.
    if (options.receive === "get" || book.options.snapshot) {
      this.consumer = new PullConsumer(consumerSetup, options.pollIntervalMs, this.ownCopies);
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
        return this.#replaceAndAck(entry, settlement, {
          place: { queue, delayMs },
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
        return this.#replaceAndAck(entry, settlement, {
          place: { queue, delayMs },
          body,
          properties,
        });
      }
      case "deadLetter": {
        const place = { queue: settlement.queue, deadLetters: true };
        const properties = recordProperties(message, settlement);
        return this.#replaceAndAck(entry, settlement, {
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
    this.#pendingReplacements.get(arrived)?.abortController.abort();
    const needsCopy = asCopy ||
      mustReturnAsCopy(this.#totalDeliveryCount(message), this.#thresholds);
    if (!needsCopy) return consumerChannel.nack(message);
    // Wait until the consumer is cancelled, or the copy could be delivered here again.
    if (stopped.aborted) await firstOf(this.consumer.untilArrivalsEnd(), ended, () => {});
    const { signal, end } = firstOf([consumerChannel.dead, ended]);
    return await this.#requeueAsCopy(arrived, signal).finally(end);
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
    const { context: { clock }, receiving: { queues } } = this.#setup;
    const countReady = (): Promise<number> => queues.count(this.#book.queue).catch(() => Infinity);
    // A snapshot leaves messages unacknowledged on purpose: see `ownCopies` and
    // `#shouldRequeueOnClose`.
    const heldCount = this.#book.options.snapshot ? this.consumer.inFlight : 0;
    const expectedCount = heldCount > 0 ? await countReady() + heldCount : Infinity;
    await this.consumer.current?.close();
    // A quorum queue requeues the messages shortly after the close. Wait for that, or the next
    // snapshot would count too few. `Infinity` means that nothing is pending, or the count failed.
    for (
      let pollsLeft = MAX_REQUEUE_POLLS;
      expectedCount < Infinity && pollsLeft > 0;
      pollsLeft--
    ) {
      if (await countReady() >= expectedCount) return;
      await sleep(clock, REQUEUE_POLL_MS, this.#book.ended);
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
   *
   * `deliveriesLeft` is how many more deliveries the message can afford. `crashes` is an estimate,
   * because a lost connection raises the count just as a crash does. It is absent below the
   * `suspectAt` threshold and 1 from there on. Once the message must be dead-lettered, shortly before
   * the broker's limit, it is at least the whole count. Contract: Q16.
   */
  #buildDelivery(message: RabbitMessage): Delivery {
    const { queue, options: { maxAttempts = 0, deadLetterQueue } } = this.#book;
    const baseDelivery = deliveryOf(queue, message);
    this.#lastWasQuorumRedelivery = message.fields.redelivered === true &&
      hasDeliveryCount(message.properties.headers);
    if (!this.#hasReceived) {
      this.#hasReceived = true;
      const isUncountedRedelivery = message.fields.redelivered === true &&
        !this.#lastWasQuorumRedelivery;
      this.#setup.guaranteeWarnings.warnIfCrashLoop(
        queue,
        isUncountedRedelivery,
        this.#book.options,
      );
    }
    if (!this.#wasDeliveredBefore(message)) return baseDelivery;
    const count = this.#totalDeliveryCount(message);
    const { limit: brokerLimit, suspectAt, giveUpAt: deadLetterAt } = this.#thresholds;
    // A classic queue flags a redelivery, but does not count it.
    if (!this.#lastWasQuorumRedelivery && count === 0) {
      return { ...baseDelivery, redelivered: true };
    }
    this.#warnOfQuorumOrder();
    // The broker's limit applies only to its own count, not to the count carried over by a copy.
    const deliveriesLeft = Math.max(0, brokerLimit - brokerCountOf(message));
    const redelivery: Delivery = { ...baseDelivery, redelivered: true, deliveriesLeft };
    if (count < suspectAt) return redelivery;
    const suspectDelivery = { ...redelivery, crashes: 1 };
    if (deadLetterQueue !== undefined) {
      if (count < deadLetterAt) {
        // Only the deliveries before `deadLetterAt` can still run a handler.
        return {
          ...suspectDelivery,
          deliveriesLeft: Math.min(deliveriesLeft, deadLetterAt - 1 - count),
        };
      }
      // `floor` is a lower bound on the attempts used. Raising it to `maxAttempts` makes the worker
      // dead-letter the message. The `onFinalFailure` hook may crash too, and runs only if a
      // delivery is left. So report one delivery left at `deadLetterAt`, and none after that.
      const floor = Math.max(count, maxAttempts);
      const cappedDeliveriesLeft = Math.min(deliveriesLeft, count === deadLetterAt ? 1 : 0);
      const counting = { ...suspectDelivery.counting, floor };
      return { ...suspectDelivery, crashes: floor, counting, deliveriesLeft: cappedDeliveriesLeft };
    }
    // Without a dead-letter queue, the message is left to the broker, whose policy may have a
    // higher limit or a dead-letter exchange.
    if (count < deadLetterAt || brokerLimit === Infinity) return suspectDelivery;
    const { messageId = "" } = message.properties;
    const warning = `message '${messageId}' on '${queue}' was delivered ${count} times and never ` +
      "acknowledged. At the delivery limit, a quorum queue with no dead-letter exchange " +
      "deletes the message. To keep such messages as dead letters, set the 'deadLetter' " +
      "option";
    this.#setup.context.emit({ type: "warning", code: "deliveryLimit", message: warning });
    return suspectDelivery;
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

  /**
   * Publishes a replacement, and acknowledges the original only after the broker has confirmed it.
   * Contract: Q8, Q9, G36.
   */
  async #replaceAndAck(
    entry: BookEntry<Arrival>,
    settlement: Settlement,
    draft: Draft,
  ): Promise<SettleResult> {
    const { handle: arrived, handle: { consumerChannel, message } } = entry;
    const publishReplacement = (deadline: AbortSignal) =>
      this.#publishOrDelayLocally(settlement, draft, arrived, deadline);
    const isStillUnsettled = await this.#book.write(entry, draft.place.queue, publishReplacement);
    return isStillUnsettled && consumerChannel.ack(message) ? "settled" : "expired";
  }

  /**
   * Publishes a replacement, or joins its pending publish. During a memory or disk alarm, the
   * broker blocks a publish without losing it. So the publish stays pending after `deadline`, and
   * the worker's next try waits for it instead of creating a duplicate.
   */
  async #startOrJoinPublish(
    draft: Draft,
    arrived: Arrival,
    deadline: AbortSignal,
  ): Promise<PublishOutcome> {
    let pending = this.#pendingReplacements.get(arrived);
    if (pending === undefined) {
      const withdrawn = new AbortController();
      const copy = this.#buildPublication(draft, arrived);
      pending = {
        copy,
        abortController: withdrawn,
        outcome: this.#publishOnce(copy, arrived, withdrawn.signal),
      };
      this.#pendingReplacements.set(arrived, pending);
    }
    const { copy, abortController: withdrawn } = pending;
    const outcome = await firstOf(pending.outcome, deadline, () => {
      // If an unresponsive delay queue is to blame, the next try starts over with another one.
      if (this.#setup.replacementPublisher.avoidDelayQueueOf(copy)) {
        this.#pendingReplacements.delete(arrived);
        withdrawn.abort();
      }
      throw new Error("timed out waiting for the broker's confirmation");
    });
    this.#pendingReplacements.delete(arrived);
    return outcome;
  }

  /**
   * Publishes a replacement. A delayed copy normally waits in a _delay queue_, from which it
   * expires into its work queue. If the broker cannot delay the copy, it waits in this process
   * instead, and a stop cuts that wait short.
   */
  async #publishOrDelayLocally(
    settlement: Settlement,
    draft: Draft,
    arrived: Arrival,
    deadline: AbortSignal,
  ): Promise<readonly PublishOutcome[]> {
    const { queue, delayMs = 0 } = draft.place;
    // A nearly full queue may have no room when the copy is due. Throwing makes the worker keep the
    // message instead. That is not possible after a stop, or while an earlier copy is in flight.
    if (delayMs > 0 && !this.#book.stopped.aborted && !this.#pendingReplacements.has(arrived)) {
      const refusal = await this.#lengthLimit.tryHold(arrived, settlement);
      if (refusal !== undefined && !this.#book.stopped.aborted) throw refusal;
    }
    const outcome = await this.#startOrJoinPublish(draft, arrived, deadline);
    const needsLocalDelay = "error" in outcome && outcome.error.cause instanceof NoDelayError;
    if (!needsLocalDelay) return [outcome];
    this.#warnOfLocalDelay(outcome.error.cause as NoDelayError);
    const { clock } = this.#setup.context;
    const { signal, end } = firstOf([arrived.consumerChannel.dead, this.#book.stopped]);
    await sleep(clock, Math.min(delayMs, MAX_LOCAL_DELAY_MS), signal).finally(end);
    // The local delay may have outlasted `deadline`, so this publish gets its own timeout.
    const copy = this.#buildPublication({ ...draft, place: { queue } }, arrived);
    const publishCopy = (deadline: AbortSignal) => this.#publishOnce(copy, arrived, deadline);
    return [await withTimeout(DELAYED_PUBLISH_TIMEOUT_MS, clock, this.#book.ended, publishCopy)];
  }

  /**
   * Publishes a copy, retrying until it is confirmed or `deadline` aborts, and acknowledges the
   * original after a confirm. Returns the same result as `giveBack`.
   */
  async #requeueAsCopy(arrived: Arrival, deadline: AbortSignal): Promise<boolean> {
    const { message, consumerChannel } = arrived;
    const { clock, random } = this.#setup.context;
    const properties = this.#withCarriedCount(
      message,
      requeuedProperties(message.properties, this.#username),
    );
    const draft = { place: { queue: this.#book.queue }, body: message.content, properties };
    for (let failures = 1; !deadline.aborted; failures++) {
      const outcome = await this.#publishOnce(
        this.#buildPublication(draft, arrived),
        arrived,
        deadline,
      );
      if (outcome.status === "confirmed") return consumerChannel.ack(message);
      if (deadline.aborted) break;
      // The broker's size limit was lowered after it accepted the original, so no copy can succeed.
      if (isTooLargeError(outcome.error)) return consumerChannel.nack(message);
      this.#warnOfRefusedCopy(outcome.error);
      await sleep(clock, backOffMs(failures, random(), MAX_COPY_BACKOFF_MS), deadline);
    }
    return false;
  }

  #buildPublication(draft: Draft, { message }: Arrival): Publication {
    const properties = withRoutedTo(draft.properties, routedToOf(this.#book.queue, message));
    const inheritsHeaders = true;
    const { delayExchange } = this.#setup.options;
    return new Publication({ ...draft, properties }, inheritsHeaders, delayExchange);
  }

  /** Gives up if the original's channel closes, because the broker then requeues the original. */
  async #publishOnce(
    copy: Publication,
    arrived: Arrival,
    deadline: AbortSignal,
  ): Promise<PublishOutcome> {
    const { window } = this.#setup.replacementPublisher;
    const { signal, end } = firstOf([deadline, arrived.consumerChannel.dead]);
    this.ownCopies?.recordPublish(copy);
    const [outcome] = await window.publish(copy.place.queue, [copy], signal).finally(end);
    return outcome!;
  }

  /** If the worker promises an order per key, warns that a quorum queue may break it. */
  #warnOfQuorumOrder(): void {
    const { queue, options: { ordersKeys } } = this.#book;
    if (ordersKeys) this.#setup.guaranteeWarnings.quorumOrder(queue, this.#thresholds.copyAt);
  }

  #warnOfLocalDelay(error: NoDelayError): void {
    if (!this.#emittedWarnings.first("delayFallback")) return;
    const message =
      `the broker cannot delay retries for '${this.#book.queue}', so they wait in the ` +
      `worker instead, for at most ${MAX_LOCAL_DELAY_MS} ms. ${error.message}`;
    this.#setup.context.emit({ type: "warning", code: "delayFallback", message });
  }

  #warnOfRefusedCopy(error: Error): void {
    if (!this.#emittedWarnings.first("returnRefused")) return;
    const message =
      `the worker could not requeue a message on '${this.#book.queue}' by republishing it: ` +
      `${error.message}. The worker will try again. It republishes because an ordinary requeue ` +
      "marks the message as redelivered and can count towards a delivery limit";
    this.#setup.context.emit({ type: "warning", code: "returnRefused", message });
  }
}
