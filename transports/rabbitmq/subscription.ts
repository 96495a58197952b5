/**
 * Receives and settles the messages of one RabbitMQ queue.
 *
 * A `Consumer` owns the channel, and keeps arriving messages in its _buffer_ until the worker
 * receives them. The worker then settles each one:
 *
 * - `ack` removes the message.
 * - `return` requeues it at once, usually with a `basic.nack`.
 * - `retry`, `release` (a requeue of the unchanged body, perhaps delayed) and `deadLetter` publish
 *   a replacement, and acknowledge the original once that is confirmed. The replacement is a _copy_
 *   on the same queue, or a _record_ on the dead-letter queue.
 *
 * Most of the rest serves quorum queues. They count every redelivery, even after a harmless
 * requeue, and drop a message beyond their delivery limit. So as its count rises, a message is
 * first returned as a copy, which the broker counts from 0. Later it becomes a _suspect_: it may be
 * crashing workers, so the worker runs it alone. Finally it is dead-lettered without a run.
 *
 * A _snapshot_ is a subscription, for tools such as a redrive, to only the messages that the queue
 * had at its start. A _companion_ is an optional store beside the broker, which can count crashes
 * and hold delayed retries. `Contract:` cites rules of the BabelQueue wire contract.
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
import type { Arrived } from "./receiving/consumer_channel.ts";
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
  isCounted,
  recordProperties,
  returnedProperties,
} from "./message.ts";
import { type ResolvedOptions, userOf } from "./options.ts";
import { originalOf } from "./receiving/original.ts";
import { type Draft, Publication } from "./publishing/publication.ts";
import type { Publisher } from "./publisher.ts";
import { PullConsumer } from "./receiving/pull.ts";
import { PushConsumer } from "./receiving/push.ts";
import { routedToOf, withRoutedTo } from "./routed_to.ts";

/**
 * The longest wait in this process for a delay that the broker cannot apply. The message stays
 * unacknowledged meanwhile, so this must be below the broker's `consumer_timeout`.
 */
const MAX_LOCAL_DELAY_MS = 30_000;

/** The time allowed for publishing the copy after such a wait. */
const WRITE_TIMEOUT_MS = 25_000;

/**
 * After a stop, the buffer is held for up to this long, so that the worker can return its own,
 * older messages first. A quorum queue redelivers in the order of the returns.
 */
const BUFFER_WAIT_MS = 1_250;

/** Longest backoff before a refused copy is written again, in milliseconds. */
const MAX_COPY_DELAY_MS = 5_000;

/** How often a closing snapshot checks whether its messages are back on the queue. */
const MAX_REQUEUE_POLLS = 50;
const REQUEUE_POLL_MS = 20;

/** A connection for receiving or for publishing, and the queues that are prepared on it. */
export interface ConnectionWithQueues {
  readonly broker: BrokerConnection;
  readonly queues: Queues;
}

/** The collaborators of a source. */
export interface SourceSetup {
  readonly context: TransportContext;
  readonly options: ResolvedOptions;
  readonly receiving: ConnectionWithQueues;
  readonly replacementPublisher: Publisher;
  readonly guaranteeWarnings: GuaranteeWarnings;
  readonly management: Management | undefined;
  /** Whether a queue of this transport rejects publishes at a `max-length-bytes`. */
  readonly byteLimit: { isKnown: boolean };
}

/** A copy or a record that waits for its confirmation. */
interface OpenWrite {
  readonly copy: Publication;
  readonly withdrawn: AbortController;
  readonly outcome: Promise<PublishOutcome>;
}

/** Receives from and settles with one queue. */
export class RabbitmqSource implements Source<Arrived> {
  readonly consumer: Consumer;
  readonly maxDeliveries: number | undefined;
  declare readonly resize?: (window: number) => void;
  /**
   * The ledger of unsettled deliveries. Its signal `stopped` aborts when receiving stops, and
   * `ended` when the subscription may no longer wait for the broker.
   */
  readonly #book: Book<Arrived>;
  readonly #openWrites: WeakMap<Arrived, OpenWrite> = new WeakMap();
  readonly #setup: SourceSetup;
  readonly #user: string | undefined;
  /**
   * The delivery counts at which a message is returned as a copy (`copied`), runs alone
   * (`suspect`), and is dead-lettered by the worker (`last`). `limit` is the broker's own.
   */
  readonly #thresholds: CountThresholds;
  readonly #lengthLimit: LengthLimit;
  readonly #hasFixedPrefetch: boolean;
  readonly #bufferWaitAbort: AbortController = new AbortController();
  #bufferRequeued: Promise<void> | undefined;
  #hasReturnsSinceFlush = false;
  /** The number of messages that go back when the channel closes. */
  #requeueOnCloseCount = 0;
  #hasReceived = false;
  /** True when the latest message received was a redelivery by a quorum queue. */
  #lastWasQuorumRedelivery = false;
  readonly #warned: Once = new Once();

  /**
   * @param maxDeliveries The size of a snapshot.
   * @param hasFixedPrefetch True fixes the prefetch at one message for each handler. Otherwise it
   *   follows `resize`, and each change replaces the AMQP consumer.
   */
  constructor(
    book: Book<Arrived>,
    setup: SourceSetup,
    maxDeliveries: number | undefined,
    hasFixedPrefetch: boolean,
  ) {
    const { context, options, receiving } = setup;
    this.#setup = setup;
    this.#book = book;
    this.maxDeliveries = maxDeliveries;
    this.#hasFixedPrefetch = hasFixedPrefetch;
    this.#user = userOf(options);
    this.#lengthLimit = new LengthLimit(book.queue, {
      options,
      queues: receiving.queues,
      management: setup.management,
      clock: context.clock,
      onByteLimit: ({ message, cure }) => {
        setup.byteLimit.isKnown = true;
        // `countsCrashes` means that there is a companion. It holds the delayed retries from now
        // on, so the user needs no warning.
        if (book.options.countsCrashes || !this.#warned.first("byteLimit")) return;
        context.emit({ type: "warning", code: "delayFallback", message: `${message}; ${cure}` });
      },
    });
    this.#thresholds = countThresholdsOf(
      options,
      receiving.broker.connection,
      book.options.ordersKeys,
    );
    const requeue = (arrived: Arrived): Promise<unknown> =>
      book.track(this.giveBack(arrived, this.#needsCopyForFairness(arrived)));
    const parts = { book, context, ...receiving, requeue };
    // A snapshot must notice that the queue is empty, which only `basic.get` reports.
    if (options.receive === "get" || book.options.snapshot) {
      this.consumer = new PullConsumer(parts, options.pollIntervalMs);
    } else {
      const { prefetch, window = prefetch } = book.options;
      const consumer = new PushConsumer(parts, hasFixedPrefetch ? prefetch : window);
      this.consumer = consumer;
      if (!hasFixedPrefetch) this.resize = (size) => consumer.resize(size);
    }
    const { declare } = options;
    const isQuorum = typeof declare === "object" && declare.arguments["x-queue-type"] === "quorum";
    if (isQuorum) this.#warnOfOrder();
  }

  /**
   * True forbids the worker to prefetch. With one handler, users expect the queue's order. But a
   * quorum queue redelivers in the order of the returns: if A and B await redelivery, and A is
   * prefetched and returned, B comes first. So prefetch waits until the redeliveries are over.
   */
  get fixedWindow(): boolean {
    return this.#hasFixedPrefetch ||
      (this.#lastWasQuorumRedelivery && this.#book.options.concurrency === 1);
  }

  handlerTimeoutOf(timeoutMs: number): number {
    return handlerTimeoutOn(brokerVersionOf(this.#setup.receiving.broker.connection), timeoutMs);
  }

  async receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const arrived = await this.consumer.receive(max, this.#book.options.snapshot ? 0 : waitMs);
    // The broker has requeued the messages of a channel that has died meanwhile.
    return arrived.filter(({ consumerChannel }) => consumerChannel === this.consumer.current)
      .map((one) => {
        let delivery = this.#deliveryOf(one.message);
        if (this.#book.options.snapshot) {
          // A tool that only peeks at a message requeues it, which raises its count. Tell the tool
          // how many more peeks are safe, and attach the native properties for an export.
          const { routedTo, ...rest } = delivery;
          delivery = { ...rest, deliveriesLeft: this.#peeksLeftOf(one.message) };
          // A message that a tool moves out of its routed queue no longer belongs there. That queue
          // may even be a dead-letter queue, which another client fills through an exchange.
          if (routedTo !== undefined && routedTo !== delivery.queue) {
            delivery = { ...delivery, routedTo };
          }
          withOriginal(delivery, originalOf(one.message, this.#user, routedTo));
        }
        return this.#book.enter(delivery, one);
      });
  }

  settle(
    entry: BookEntry<Arrived>,
    settlement: SourceSettlement,
  ): SettleResult | Promise<SettleResult> {
    const { delivery: { queue, body }, handle: { message, consumerChannel } } = entry;
    switch (settlement.kind) {
      case "ack":
        consumerChannel.acks.ack(message);
        return "settled";
      case "return":
        if (this.#returnsByClosing(message)) {
          this.#requeueOnCloseCount++;
          return "settled";
        }
        this.#hasReturnsSinceFlush = true;
        return this.giveBack(entry.handle).then((isBack) => isBack ? "settled" : "expired");
      case "retry": {
        const { body, attempts, delayMs } = settlement;
        const properties = copyProperties(message, body, attempts, this.#user);
        return this.#replace(entry, settlement, { place: { queue, delayMs }, body, properties });
      }
      case "release": {
        const { delayMs } = settlement;
        const properties = this.#withCarriedCount(
          message,
          copyProperties(message, body, undefined, this.#user),
        );
        return this.#replace(entry, settlement, { place: { queue, delayMs }, body, properties });
      }
      case "deadLetter": {
        const place = { queue: settlement.queue, deadLetters: true };
        const properties = recordProperties(message, settlement);
        return this.#replace(entry, settlement, { place, body: settlement.record, properties });
      }
    }
  }

  flush(): void {
    this.consumer.current?.acks.flush();
    // The stopping worker has returned its messages, so the buffer may follow them.
    if (this.#hasReturnsSinceFlush && this.#book.stopped.aborted) this.#bufferWaitAbort.abort();
    this.#hasReturnsSinceFlush = false;
  }

  /**
   * Requeues a message with a `basic.nack`. A quorum queue counts that towards its limit, so a
   * message with a high count goes to the end of the queue as a copy instead. It never rejects.
   *
   * @param asCopy True makes a copy whatever the count.
   * @returns True when this call has requeued the message. False when the channel or subscription
   *   ended first, so that the broker requeues the message by itself.
   */
  async giveBack(arrived: Arrived, asCopy: boolean = false): Promise<boolean> {
    const { message, consumerChannel } = arrived;
    const { stopped, ended } = this.#book;
    this.#openWrites.get(arrived)?.withdrawn.abort();
    const needsCopy = asCopy || mustReturnAsCopy(this.#totalCountOf(message), this.#thresholds);
    if (!needsCopy) return consumerChannel.nack(message);
    // Wait until the consumer is cancelled, or the copy could be delivered here again.
    if (stopped.aborted) await firstOf(this.consumer.untilArrivalsEnd(), ended, () => {});
    const { signal, end } = firstOf([consumerChannel.dead, ended]);
    return await this.#requeueAsCopy(arrived, signal).finally(end);
  }

  /**
   * Called before a suspect runs. A crash would raise the count of every message that is
   * unacknowledged on this channel, so the settlements of the others must reach the broker first.
   */
  async runsAlone({ handle: { consumerChannel } }: BookEntry<Arrived>): Promise<void> {
    if (this.#book.stopped.aborted) await this.requeueBuffer();
    await consumerChannel.acks.sent();
  }

  async stop(): Promise<void> {
    const { consumer } = this;
    consumer.stop();
    const waitMs = consumer.inFlight > 0 ? BUFFER_WAIT_MS : 0;
    this.#bufferRequeued = consumer.untilArrivalsEnd().then(async () => {
      if (waitMs > 0 && consumer.buffered > 0) {
        await sleep(this.#setup.context.clock, waitMs, this.#bufferWaitAbort.signal);
      }
      await consumer.requeueBuffer();
    });
    await consumer.untilArrivalsEnd();
  }

  /** Resolves, after the end of receiving, when the queue has the buffered messages again. */
  async requeueBuffer(): Promise<void> {
    this.#bufferWaitAbort.abort();
    await this.#bufferRequeued;
  }

  async close(): Promise<void> {
    await this.requeueBuffer();
    const { context: { clock }, receiving: { queues } } = this.#setup;
    const count = (): Promise<number> => queues.count(this.#book.queue).catch(() => Infinity);
    const expected = this.#requeueOnCloseCount > 0
      ? await count() + this.#requeueOnCloseCount
      : Infinity;
    await this.consumer.current?.close();
    // A quorum queue requeues a moment after the close. Wait for that, or the next snapshot would
    // count too few messages.
    for (let polls = MAX_REQUEUE_POLLS; expected < Infinity && polls > 0; polls--) {
      if (await count() >= expected) return;
      await sleep(clock, REQUEUE_POLL_MS, this.#book.ended);
    }
  }

  /**
   * With the option `fair`, the worker moves the queue's backlog into the companion, where keys
   * take turns. It moves no redelivered message, since that would hide the broker's count. A
   * `basic.nack` would mark excess prefetch as redelivered, so that goes back as a copy.
   */
  #needsCopyForFairness({ message }: Arrived): boolean {
    const { options: { fair = false }, stopped } = this.#book;
    return fair && !stopped.aborted && !this.#wasDelivered(message);
  }

  /**
   * True when a snapshot should leave a message unacknowledged until its channel closes, to keep
   * the order. On RabbitMQ 3, a quorum queue without a limit requeues a nacked message at its tail,
   * but the messages of a closed channel at its head.
   */
  #returnsByClosing(message: RabbitMessage): boolean {
    return this.#book.options.snapshot === true && this.#thresholds.limit === Infinity &&
      this.#peeksLeftOf(message) > 0 &&
      brokerVersionOf(this.#setup.receiving.broker.connection)?.startsWith("3.") === true;
  }

  /**
   * Builds a delivery, and translates the count of a quorum queue for the worker. A lost connection
   * raises that count as a crash does, so `crashes` is an estimate: absent below `suspect`, then 1,
   * and the whole count once the message must be dead-lettered. `deliveriesLeft` says how many more
   * deliveries the message can afford. Contract: Q16.
   */
  #deliveryOf(message: RabbitMessage): Delivery {
    const { queue, options: { maxAttempts = 0, deadLetterQueue } } = this.#book;
    const plain = deliveryOf(queue, message);
    this.#lastWasQuorumRedelivery = message.fields.redelivered === true &&
      isCounted(message.properties.headers);
    if (!this.#hasReceived) {
      this.#hasReceived = true;
      const isUncounted = message.fields.redelivered === true && !this.#lastWasQuorumRedelivery;
      this.#setup.guaranteeWarnings.firstMessage(queue, isUncounted, this.#book.options);
    }
    if (!this.#wasDelivered(message)) return plain;
    const count = this.#totalCountOf(message);
    const { limit, suspect, last } = this.#thresholds;
    // A classic queue flags a redelivery, but does not count it.
    if (!this.#lastWasQuorumRedelivery && count === 0) return { ...plain, redelivered: true };
    this.#warnOfOrder();
    // The broker's limit applies to its own count, without the part that a copy carries.
    const deliveriesLeft = Math.max(0, limit - brokerCountOf(message));
    const counted: Delivery = { ...plain, redelivered: true, deliveriesLeft };
    if (count < suspect) return counted;
    const delivery = { ...counted, crashes: 1 };
    if (deadLetterQueue !== undefined) {
      if (count < last) {
        // Only the deliveries before `last` can still run a handler.
        return { ...delivery, deliveriesLeft: Math.min(deliveriesLeft, last - 1 - count) };
      }
      // `floor` is a lower bound on the attempts used. At `maxAttempts` it makes the worker
      // dead-letter the message. The hook `onFinalFailure` may crash too, and runs only if a
      // delivery is left. So one is offered at `last`, and none after it.
      const floor = Math.max(count, maxAttempts);
      const cappedLeft = Math.min(deliveriesLeft, count === last ? 1 : 0);
      const counting = { ...delivery.counting, floor };
      return { ...delivery, crashes: floor, counting, deliveriesLeft: cappedLeft };
    }
    // Without a dead-letter queue, the message is left to the broker, whose policy may have a
    // higher limit or a dead-letter exchange.
    if (count < last || limit === Infinity) return delivery;
    const { messageId = "" } = message.properties;
    const text = `message '${messageId}' of '${queue}' was delivered ${count} times and never ` +
      "settled; at its delivery limit a quorum queue deletes it, unless it has a dead-letter " +
      "exchange; set 'deadLetter' to keep it as a dead letter";
    this.#setup.context.emit({ type: "warning", code: "deliveryLimit", message: text });
    return delivery;
  }

  /**
   * On RabbitMQ 4.3 a return does not count towards the limit. But a second one still moves the
   * message behind the others that were returned, so the tools count it there too.
   */
  #peeksLeftOf(message: RabbitMessage): number {
    const count = Math.max(this.#totalCountOf(message), acquiredCountOf(message));
    return safePeeksLeft(count, this.#thresholds);
  }

  /** Returns the broker's count of earlier deliveries, plus the count in a copy's header. */
  #totalCountOf(message: RabbitMessage): number {
    return brokerCountOf(message) + (carriedCountOf(message, this.#thresholds) ?? 0);
  }

  /**
   * The broker sees a copy as new, so the copy of a suspect carries its count in a header. With a
   * companion, the copy of any other redelivered message carries 0. That marks it as delivered
   * before, so that the companion looks up its crashes.
   */
  #withCarriedCount(message: RabbitMessage, copy: RabbitProperties): RabbitProperties {
    const count = this.#totalCountOf(message);
    if (count >= this.#thresholds.suspect) return withCountHeader(copy, count);
    return this.#book.options.countsCrashes && this.#wasDelivered(message)
      ? withCountHeader(copy, 0)
      : copy;
  }

  #wasDelivered(message: RabbitMessage): boolean {
    return message.fields.redelivered === true ||
      carriedCountOf(message, this.#thresholds) !== undefined;
  }

  /**
   * Publishes a copy or record, and acknowledges the original once that is confirmed. Contract: Q8,
   * Q9, G36.
   */
  async #replace(
    entry: BookEntry<Arrived>,
    settlement: Settlement,
    draft: Draft,
  ): Promise<SettleResult> {
    const { handle: arrived, handle: { consumerChannel, message } } = entry;
    const write = (deadline: AbortSignal) =>
      this.#writeOrDelay(settlement, draft, arrived, deadline);
    const isStillHeld = await this.#book.write(entry, draft.place.queue, write);
    return isStillHeld && consumerChannel.ack(message) ? "settled" : "expired";
  }

  /**
   * Publishes a replacement. During a memory or disk alarm, the broker holds a publish back without
   * losing it. So a publish stays open past `deadline`, and the worker's next try joins it instead
   * of making a duplicate.
   */
  async #startOrJoinWrite(
    draft: Draft,
    arrived: Arrived,
    deadline: AbortSignal,
  ): Promise<PublishOutcome> {
    let open = this.#openWrites.get(arrived);
    if (open === undefined) {
      const withdrawn = new AbortController();
      const copy = this.#publicationOf(draft, arrived);
      open = { copy, withdrawn, outcome: this.#write(copy, arrived, withdrawn.signal) };
      this.#openWrites.set(arrived, open);
    }
    const { copy, withdrawn } = open;
    const outcome = await firstOf(open.outcome, deadline, () => {
      // If a silent delay queue is to blame, the next try starts afresh with another one.
      if (this.#setup.replacementPublisher.avoidDelayQueueOf(copy)) {
        this.#openWrites.delete(arrived);
        withdrawn.abort();
      }
      throw new Error("no confirmation came in time");
    });
    this.#openWrites.delete(arrived);
    return outcome;
  }

  /**
   * Publishes a replacement. A delayed copy normally waits in a _delay queue_, from which it
   * expires into its own queue. Where the broker cannot delay it, it waits here, at most until a
   * stop.
   */
  async #writeOrDelay(
    settlement: Settlement,
    draft: Draft,
    arrived: Arrived,
    deadline: AbortSignal,
  ): Promise<readonly PublishOutcome[]> {
    const { queue, delayMs = 0 } = draft.place;
    // A nearly full queue may have no room when the copy is due. Throwing the refusal makes the
    // worker hold the message instead. That is no option after a stop, or once a copy is under way.
    if (delayMs > 0 && !this.#book.stopped.aborted && !this.#openWrites.has(arrived)) {
      const refusal = await this.#lengthLimit.refusalOf(arrived, settlement);
      if (refusal !== undefined && !this.#book.stopped.aborted) throw refusal;
    }
    const outcome = await this.#startOrJoinWrite(draft, arrived, deadline);
    const undelayable = "error" in outcome && outcome.error.cause instanceof NoDelayError;
    if (!undelayable) return [outcome];
    this.#warnOfLocalDelay(outcome.error.cause as NoDelayError);
    const { clock } = this.#setup.context;
    const { signal, end } = firstOf([arrived.consumerChannel.dead, this.#book.stopped]);
    await sleep(clock, Math.min(delayMs, MAX_LOCAL_DELAY_MS), signal).finally(end);
    // The delay may have used up the time of the first write.
    const copy = this.#publicationOf({ ...draft, place: { queue } }, arrived);
    const write = (deadline: AbortSignal) => this.#write(copy, arrived, deadline);
    return [await withTimeout(WRITE_TIMEOUT_MS, clock, this.#book.ended, write)];
  }

  /**
   * Publishes a copy until it is confirmed or `deadline` aborts. Its result is that of `giveBack`.
   */
  async #requeueAsCopy(arrived: Arrived, deadline: AbortSignal): Promise<boolean> {
    const { message, consumerChannel } = arrived;
    const { clock, random } = this.#setup.context;
    const properties = this.#withCarriedCount(
      message,
      returnedProperties(message.properties, this.#user),
    );
    const draft = { place: { queue: this.#book.queue }, body: message.content, properties };
    for (let failures = 1; !deadline.aborted; failures++) {
      const outcome = await this.#write(this.#publicationOf(draft, arrived), arrived, deadline);
      if (outcome.status === "confirmed") return consumerChannel.ack(message);
      if (deadline.aborted) break;
      // The broker's limit was lowered since it took the message, so no copy can ever be written.
      if (isTooLargeError(outcome.error)) return consumerChannel.nack(message);
      this.#warnOfRefusedCopy(outcome.error);
      await sleep(clock, backOffMs(failures, random(), MAX_COPY_DELAY_MS), deadline);
    }
    return false;
  }

  #publicationOf(draft: Draft, { message }: Arrived): Publication {
    const properties = withRoutedTo(draft.properties, routedToOf(this.#book.queue, message));
    const inheritsHeaders = true;
    const { delayExchange } = this.#setup.options;
    return new Publication({ ...draft, properties }, inheritsHeaders, delayExchange);
  }

  /** The write ends with the channel, because the broker then requeues the original. */
  async #write(
    copy: Publication,
    arrived: Arrived,
    deadline: AbortSignal,
  ): Promise<PublishOutcome> {
    const { window } = this.#setup.replacementPublisher;
    const { signal, end } = firstOf([deadline, arrived.consumerChannel.dead]);
    const [outcome] = await window.publish(copy.place.queue, [copy], signal).finally(end);
    return outcome!;
  }

  #warnOfOrder(): void {
    const { queue, options: { ordersKeys } } = this.#book;
    if (ordersKeys) this.#setup.guaranteeWarnings.quorumOrder(queue, this.#thresholds.copied);
  }

  #warnOfLocalDelay(error: NoDelayError): void {
    if (!this.#warned.first("delayFallback")) return;
    const message = `retries of '${this.#book.queue}' wait in the worker, for at most ` +
      `${MAX_LOCAL_DELAY_MS} ms: ${error.message}`;
    this.#setup.context.emit({ type: "warning", code: "delayFallback", message });
  }

  #warnOfRefusedCopy(error: Error): void {
    if (!this.#warned.first("returnRefused")) return;
    const message = `a message of '${this.#book.queue}' cannot be requeued as a copy, which ` +
      `would avoid raising its delivery count; the worker tries again: ${error.message}`;
    this.#setup.context.emit({ type: "warning", code: "returnRefused", message });
  }
}
