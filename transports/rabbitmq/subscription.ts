/**
 * The RabbitMQ source receives and settles the messages of one queue.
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
  carriedBy,
  carrying,
  type CountMarks,
  countMarksOf,
  countOf,
  isCopied,
  looksLeft,
} from "./receiving/delivery_limit.ts";
import type { Consumer } from "./receiving/consumer.ts";
import type { Exceptions } from "./receiving/exceptions.ts";
import { brokerVersionOf } from "./internals.ts";
import { LengthLimit } from "./publishing/length_limit.ts";
import type { Management } from "./connecting/management.ts";
import {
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

/** Longest local delay, in milliseconds. The `consumer_timeout` of the broker must not end the channel meanwhile. */
const MAX_LOCAL_DELAY_MS = 30_000;

/** Time-out of a write behind a local delay, in milliseconds. */
const WRITE_TIMEOUT_MS = 25_000;

/**
 * The time for which the buffer waits, after the end of receiving, for the worker's own returns, in milliseconds. These
 * are earlier messages, and a quorum queue delivers in the order of the returns.
 */
const BUFFER_WAIT_MS = 1_250;

/** Longest back-off before a refused copy is written again, in milliseconds. */
const MAX_COPY_DELAY_MS = 5_000;

/** After a snapshot, the queue is asked so often, at this interval, whether it has the messages again. */
const BACK_POLLS = 50;
const BACK_POLL_MS = 20;

/** A connection, and the queues that are prepared on it. */
export interface Side {
  readonly broker: BrokerConnection;
  readonly queues: Queues;
}

/** The collaborators of a source. */
export interface SourceSetup {
  readonly context: TransportContext;
  readonly options: ResolvedOptions;
  readonly receiving: Side;
  /** Writes copies and records. */
  readonly copies: Publisher;
  readonly exceptions: Exceptions;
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
  readonly #book: Book<Arrived>;
  readonly #openWrites: WeakMap<Arrived, OpenWrite> = new WeakMap();
  readonly #setup: SourceSetup;
  readonly #user: string | undefined;
  readonly #marks: CountMarks;
  readonly #lengthLimit: LengthLimit;
  readonly #isFixed: boolean;
  /** Ends the wait of the buffer. */
  readonly #bufferGoes: AbortController = new AbortController();
  #bufferGone: Promise<void> | undefined;
  #hasReturns = false;
  /** The number of messages that go back when the channel closes. */
  #leftOpen = 0;
  #hasReceived = false;
  /** True when the last message is one that a quorum queue had got back. */
  #getsReturned = false;
  readonly #warned: Once = new Once();

  /**
   * @param maxDeliveries The size of a snapshot.
   * @param isFixed True keeps one consumer, with one message for each handler.
   */
  constructor(
    book: Book<Arrived>,
    setup: SourceSetup,
    maxDeliveries: number | undefined,
    isFixed: boolean,
  ) {
    const { context, options, receiving } = this.#setup = setup;
    this.#book = book;
    this.maxDeliveries = maxDeliveries;
    this.#isFixed = isFixed;
    this.#user = userOf(options);
    this.#lengthLimit = new LengthLimit(book.queue, {
      options,
      queues: receiving.queues,
      management: setup.management,
      clock: context.clock,
      limitsBytes: ({ message, cure }) => {
        setup.byteLimit.isKnown = true;
        // Only a companion counts crashes, and it takes the retries from now on.
        if (book.options.countsCrashes || !this.#warned.first("byteLimit")) return;
        context.emit({ type: "warning", code: "delayFallback", message: `${message}; ${cure}` });
      },
    });
    this.#marks = countMarksOf(options, receiving.broker.connection, book.options.ordersKeys);
    const requeue = (arrived: Arrived): Promise<unknown> =>
      book.track(this.giveBack(arrived, this.#staysMovable(arrived)));
    const parts = { book, context, ...receiving, requeue };
    // Only a fetch learns that the queue is empty.
    if (options.receive === "get" || book.options.snapshot) {
      this.consumer = new PullConsumer(parts, options.pollIntervalMs);
    } else {
      const { prefetch, window = prefetch } = book.options;
      const consumer = this.consumer = new PushConsumer(parts, isFixed ? prefetch : window);
      if (!isFixed) this.resize = (size) => consumer.resize(size);
    }
    const { declare } = options;
    const isQuorum = typeof declare === "object" && declare.arguments["x-queue-type"] === "quorum";
    if (isQuorum) this.#warnOfOrder();
  }

  /**
   * A quorum queue puts a return behind the earlier ones. So a single handler, which keeps the order of its queue,
   * takes nothing ahead until the returned messages are used up.
   */
  get fixedWindow(): boolean {
    return this.#isFixed || (this.#getsReturned && this.#book.options.concurrency === 1);
  }

  async receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const arrived = await this.consumer.receive(max, this.#book.options.snapshot ? 0 : waitMs);
    // The broker has requeued the messages of a channel that has died meanwhile.
    return arrived.filter(({ consumerChannel }) => consumerChannel === this.consumer.current)
      .map((one) => {
        let delivery = this.#deliveryOf(one.message);
        if (this.#book.options.snapshot) {
          const deliveriesLeft = looksLeft(this.#countOf(one.message), this.#marks);
          delivery = { ...delivery, deliveriesLeft };
          withOriginal(delivery, originalOf(one.message, this.#user));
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
        consumerChannel.settles.ack(message);
        return "settled";
      case "return":
        if (this.#returnsByClosing(message)) {
          this.#leftOpen++;
          return "settled";
        }
        this.#hasReturns = true;
        return this.giveBack(entry.handle).then((isBack) => isBack ? "settled" : "expired");
      case "retry": {
        const { body, attempts, delayMs } = settlement;
        const properties = copyProperties(message, body, attempts, this.#user);
        return this.#replace(entry, settlement, { place: { queue, delayMs }, body, properties });
      }
      case "release": {
        const { delayMs } = settlement;
        const properties = this.#withCount(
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
    this.consumer.current?.settles.flush();
    if (this.#hasReturns && this.#book.stopped.aborted) this.#bufferGoes.abort();
    this.#hasReturns = false;
  }

  /**
   * Returns a message. A quorum queue counts a `basic.nack` and the end of a channel, and drops the message beyond
   * its limit. So a message that was counted often goes to the end of the queue as a copy. It never rejects.
   *
   * @param asCopy True makes a copy whatever the count.
   * @returns False when the broker has requeued it, or does so when the channel ends.
   */
  async giveBack(arrived: Arrived, asCopy: boolean = false): Promise<boolean> {
    const { message, consumerChannel } = arrived;
    const { stopped, ended } = this.#book;
    this.#openWrites.get(arrived)?.withdrawn.abort();
    if (!asCopy && !isCopied(this.#countOf(message), this.#marks)) {
      return consumerChannel.nack(message);
    }
    // Until the consumer is gone, the copy could come here again.
    if (stopped.aborted) await firstOf(this.consumer.quiet(), ended, () => {});
    const { signal, end } = firstOf([consumerChannel.dead, ended]);
    return await this.#copy(arrived, signal).finally(end);
  }

  /** A crash would count for each message that the broker still sees in this worker. */
  async runsAlone({ handle: { consumerChannel } }: BookEntry<Arrived>): Promise<void> {
    if (this.#book.stopped.aborted) await this.requeueBuffer();
    await consumerChannel.settles.sent();
  }

  async stop(): Promise<void> {
    const { consumer } = this;
    consumer.stop();
    const waitMs = consumer.inFlight > 0 ? BUFFER_WAIT_MS : 0;
    this.#bufferGone = consumer.quiet().then(async () => {
      if (waitMs > 0 && consumer.buffered > 0) {
        await sleep(this.#setup.context.clock, waitMs, this.#bufferGoes.signal);
      }
      await consumer.requeueBuffer();
    });
    await consumer.quiet();
  }

  /** Resolves, after the end of receiving, when the queue has the buffered messages again. */
  async requeueBuffer(): Promise<void> {
    this.#bufferGoes.abort();
    await this.#bufferGone;
  }

  async close(): Promise<void> {
    await this.requeueBuffer();
    const { context: { clock }, receiving: { queues } } = this.#setup;
    const count = (): Promise<number> => queues.count(this.#book.queue).catch(() => Infinity);
    const expected = this.#leftOpen > 0 ? await count() + this.#leftOpen : Infinity;
    await this.consumer.current?.close();
    // A quorum queue requeues a moment later, and the next look must count these messages.
    for (let polls = BACK_POLLS; expected < Infinity && polls > 0; polls--) {
      if (await count() >= expected) return;
      await sleep(clock, BACK_POLL_MS, this.#book.ended);
    }
  }

  /** A fair worker never moves a redelivered message. So what its wide window has brought in excess goes back as a copy. */
  #staysMovable({ message }: Arrived): boolean {
    const { options: { fair = false }, stopped } = this.#book;
    return fair && !stopped.aborted && !this.#wasDelivered(message);
  }

  /** On RabbitMQ 3, a quorum queue without a limit puts a `basic.nack` at its end, but what a closed channel held at its head. */
  #returnsByClosing(message: RabbitMessage): boolean {
    return this.#book.options.snapshot === true && this.#marks.limit === Infinity &&
      looksLeft(this.#countOf(message), this.#marks) > 0 &&
      brokerVersionOf(this.#setup.receiving.broker.connection)?.startsWith("3.") === true;
  }

  /**
   * The count of a quorum queue cannot tell a crash from a lost connection, so only a high one makes a suspect. Near the
   * limit the message has used up its attempts. Without records it is left to the broker, whose policy may have a
   * higher limit or a dead-letter exchange. Contract: Q16.
   */
  #deliveryOf(message: RabbitMessage): Delivery {
    const { queue, options: { maxAttempts = 0, deadLetterQueue } } = this.#book;
    const plain = deliveryOf(queue, message);
    this.#getsReturned = message.fields.redelivered === true &&
      isCounted(message.properties.headers);
    if (!this.#hasReceived) {
      this.#hasReceived = true;
      const isUncounted = message.fields.redelivered === true && !this.#getsReturned;
      this.#setup.exceptions.firstMessage(queue, isUncounted, this.#book.options);
    }
    if (!this.#wasDelivered(message)) return plain;
    const [count, { limit, suspect, last }] = [this.#countOf(message), this.#marks];
    if (!this.#getsReturned && count === 0) return { ...plain, redelivered: true };
    this.#warnOfOrder();
    const deliveriesLeft = Math.max(0, limit - countOf(message));
    const counted: Delivery = { ...plain, redelivered: true, deliveriesLeft };
    if (count < suspect) return counted;
    const delivery = { ...counted, crashes: 1 };
    if (deadLetterQueue !== undefined) {
      if (count < last) {
        return { ...delivery, deliveriesLeft: Math.min(deliveriesLeft, last - 1 - count) };
      }
      const floor = Math.max(count, maxAttempts);
      const left = Math.min(deliveriesLeft, count === last ? 1 : 0);
      const counting = { ...delivery.counting, floor };
      return { ...delivery, crashes: floor, counting, deliveriesLeft: left };
    }
    if (count < last || limit === Infinity) return delivery;
    const { messageId = "" } = message.properties;
    const text = `message '${messageId}' of '${queue}' was delivered ${count} times and never ` +
      "settled; at its delivery limit a quorum queue deletes it, unless it has a dead-letter " +
      "exchange; set 'deadLetter' to keep it as a dead letter";
    this.#setup.context.emit({ type: "warning", code: "deliveryLimit", message: text });
    return delivery;
  }

  /** Returns the earlier deliveries of a message, with those that it has taken over as a copy. */
  #countOf(message: RabbitMessage): number {
    return countOf(message) + (carriedBy(message, this.#marks) ?? 0);
  }

  /** The copy of a suspect stays one. A count of 0 makes a companion look up the crashes that it has counted. */
  #withCount(message: RabbitMessage, copy: RabbitProperties): RabbitProperties {
    const count = this.#countOf(message);
    if (count >= this.#marks.suspect) return carrying(copy, count);
    return this.#book.options.countsCrashes && this.#wasDelivered(message)
      ? carrying(copy, 0)
      : copy;
  }

  #wasDelivered(message: RabbitMessage): boolean {
    return message.fields.redelivered === true || carriedBy(message, this.#marks) !== undefined;
  }

  /**
   * Writes a RabbitMQ retry, release or dead letter: publishes the copy or record, and acknowledges the message when
   * that is confirmed. Contract: Q8, Q9, G36.
   */
  async #replace(
    entry: BookEntry<Arrived>,
    settlement: Settlement,
    draft: Draft,
  ): Promise<SettleResult> {
    const { handle: arrived, handle: { consumerChannel, message } } = entry;
    const write = (over: AbortSignal) => this.#writeOrDelay(settlement, draft, arrived, over);
    const ours = await this.#book.write(entry, draft.place.queue, write);
    return ours && consumerChannel.ack(message) ? "settled" : "expired";
  }

  /** An alarm of the broker holds a write back without losing it. So the next try waits for the same write. */
  async #writeOnce(draft: Draft, arrived: Arrived, over: AbortSignal): Promise<PublishOutcome> {
    let open = this.#openWrites.get(arrived);
    if (open === undefined) {
      const withdrawn = new AbortController();
      const copy = this.#copyOf(draft);
      open = { copy, withdrawn, outcome: this.#write(copy, arrived, withdrawn.signal) };
      this.#openWrites.set(arrived, open);
    }
    const { copy, withdrawn } = open;
    const outcome = await firstOf(open.outcome, over, () => {
      if (this.#setup.copies.avoidDelayQueueOf(copy)) {
        this.#openWrites.delete(arrived);
        withdrawn.abort();
      }
      throw new Error("no confirmation came in time");
    });
    this.#openWrites.delete(arrived);
    return outcome;
  }

  /** Where the broker cannot delay the copy, it waits here. The end of receiving ends that wait. */
  async #writeOrDelay(
    settlement: Settlement,
    draft: Draft,
    arrived: Arrived,
    over: AbortSignal,
  ): Promise<readonly PublishOutcome[]> {
    const { queue, delayMs = 0 } = draft.place;
    // A worker that stops can keep nothing, and a copy that is under way must be waited for.
    if (delayMs > 0 && !this.#book.stopped.aborted && !this.#openWrites.has(arrived)) {
      const refusal = await this.#lengthLimit.refusalOf(arrived, settlement);
      if (refusal !== undefined && !this.#book.stopped.aborted) throw refusal;
    }
    const outcome = await this.#writeOnce(draft, arrived, over);
    const undelayable = "error" in outcome && outcome.error.cause instanceof NoDelayError;
    if (!undelayable) return [outcome];
    this.#warnOfLocalDelay(outcome.error.cause as NoDelayError);
    const { clock } = this.#setup.context;
    const { signal, end } = firstOf([arrived.consumerChannel.dead, this.#book.stopped]);
    await sleep(clock, Math.min(delayMs, MAX_LOCAL_DELAY_MS), signal).finally(end);
    // The delay may have used up the time of the first write.
    const copy = this.#copyOf({ ...draft, place: { queue } });
    const write = (over: AbortSignal) => this.#write(copy, arrived, over);
    return [await withTimeout(WRITE_TIMEOUT_MS, clock, this.#book.ended, write)];
  }

  /** Writes a copy until it is confirmed, or until `over` aborts. */
  async #copy(arrived: Arrived, over: AbortSignal): Promise<boolean> {
    const { message, consumerChannel } = arrived;
    const { clock, random } = this.#setup.context;
    const properties = this.#withCount(message, returnedProperties(message.properties, this.#user));
    const draft = { place: { queue: this.#book.queue }, body: message.content, properties };
    for (let failures = 1; !over.aborted; failures++) {
      const outcome = await this.#write(this.#copyOf(draft), arrived, over);
      if (outcome.status === "confirmed") return consumerChannel.ack(message);
      if (over.aborted) break;
      // The broker's limit was lowered since it took the message, so no copy can ever be written.
      if (isTooLargeError(outcome.error)) return consumerChannel.nack(message);
      this.#warnOnce(outcome.error);
      await sleep(clock, backOffMs(failures, random(), MAX_COPY_DELAY_MS), over);
    }
    return false;
  }

  #copyOf(draft: Draft): Publication {
    return new Publication(draft, true, this.#setup.options.delayExchange);
  }

  /** The write ends with the channel, because the broker then requeues the original. */
  async #write(copy: Publication, arrived: Arrived, over: AbortSignal): Promise<PublishOutcome> {
    const { window } = this.#setup.copies;
    const { signal, end } = firstOf([over, arrived.consumerChannel.dead]);
    const [outcome] = await window.publish(copy.place.queue, [copy], signal).finally(end);
    return outcome!;
  }

  #warnOfOrder(): void {
    const { queue, options: { ordersKeys } } = this.#book;
    if (ordersKeys) this.#setup.exceptions.quorumOrder(queue, this.#marks.copied);
  }

  #warnOfLocalDelay(error: NoDelayError): void {
    if (!this.#warned.first("delayFallback")) return;
    const message = `retries of '${this.#book.queue}' wait in the worker, for at most ` +
      `${MAX_LOCAL_DELAY_MS} ms: ${error.message}`;
    this.#setup.context.emit({ type: "warning", code: "delayFallback", message });
  }

  #warnOnce(error: Error): void {
    if (!this.#warned.first("returnRefused")) return;
    const message = `a message of '${this.#book.queue}' cannot be requeued as a copy, which ` +
      `would avoid raising its delivery count; the worker tries again: ${error.message}`;
    this.#setup.context.emit({ type: "warning", code: "returnRefused", message });
  }
}
