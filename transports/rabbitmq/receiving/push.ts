/**
 * Receives with `basic.consume`: the broker pushes messages into a buffer, and `receive` drains it.
 *
 * The consumer's prefetch count follows the worker's _window_, the number of messages that it wants
 * to hold (Contract: Q6). RabbitMQ applies a prefetch count only to new consumers, so each resize
 * needs a new one. To keep the order, only one consumer gets messages at a time:
 *
 * - To grow, `#replace` waits until the old consumer is _full_: it has reached its prefetch count,
 *   so the broker sends it nothing more. It then starts the new consumer, and cancels the old one.
 * - To shrink, `#shrink` cancels the consumer and requeues the excess. The next consumer starts
 *   once the buffer is empty.
 *
 * These _changes_ run one at a time. No acknowledgement is sent while a consumer is being replaced
 * or cancelled, because it would let the broker push another message to the old consumer.
 *
 * Even with a fixed prefetch, the consumer is replaced when waiting messages fill it, so that one
 * slow key cannot stall the queue. RabbitMQ 3.10 ignores the replacement's priority on a queue with
 * a single active consumer, and its classic queues deliver nothing to the replacement until the
 * next publish. While a `fair` worker moves a backlog to the companion, it raises the count by 500,
 * even beyond a fixed prefetch.
 *
 * @module
 */

import { sleep } from "@bq/core/transport";
import type { RabbitMessage } from "../client.ts";
import type { Arrival, ConsumerChannel } from "./consumer_channel.ts";
import { connectionError } from "../errors.ts";
import { brokerVersionOf } from "../internals.ts";
import { Consumer, type ConsumerSetup } from "./consumer.ts";

/** How long a receive waits before it replaces a full consumer, and `#replace` for one to fill. */
const FULL_WINDOW_WAIT_MS = 50;

/** The longest wait for messages that the queue reports as ready. Another worker may take them. */
const MAX_READY_WAIT_MS = 1_000;
const CHECK_INTERVAL_MS = 5;

/**
 * Maximum number of times that `#awaitPushed` checks the queue before a cancel. It is a count,
 * because a timeout could expire while a handler blocks the process.
 */
const MAX_IN_TRANSIT_CHECKS = 100;

/**
 * A message that is buffered for longer is requeued. It may still have to wait in the worker, and
 * both waits count towards `consumer_timeout`.
 */
const MAX_BUFFERED_MS = 600_000;

/** AMQP's prefetch count is a 16-bit number. */
const MAX_WINDOW = 65_535;

/**
 * Caps the first consumer's prefetch after a requeue. A channel has at most 32 commands in flight
 * to a quorum queue, so only that many nacks are certain to arrive before the new consumer.
 */
const PREFETCH_AFTER_REQUEUE = 32;

/**
 * The consumer priority of a replacement on a queue with a single active consumer. Standby workers
 * have the default of 0, so the broker activates the replacement, and this worker keeps the queue.
 */
const REPLACEMENT_PRIORITY = 1;

/**
 * The broker's own default. It is sent explicitly because only a stream refuses it. On a stream,
 * each new consumer starts at the end, so a worker would skip messages.
 */
const DEFAULT_PRIORITY = 0;

/** An AMQP consumer that is registered with the broker. */
interface Registration {
  readonly tag: string;
  readonly prefetch: number;
  /** The channel's last delivery tag when this consumer started. Its messages have higher tags. */
  readonly afterTag: number;
}

/** Receives pushed messages, with a prefetch count that can be resized. */
export class PushConsumer extends Consumer {
  readonly #isSingleActive: boolean;
  /** The prefetch count that the worker wants. The current consumer may still have another. */
  #window: number;
  /** Undefined without a channel, and after a shrink until the buffer is empty. */
  #consumer: Registration | undefined;
  /** Resolves when all queued changes have finished; undefined if there are none. Never rejects. */
  #changes: Promise<void> | undefined;
  /** The delivery tag of the latest message on this channel. */
  #lastTag = 0;
  /** After `#replace` gives up, it is retried at this delivery tag or once the consumer is full. */
  #retryGrowthAtTag = 0;
  /** True if a shrink has requeued messages since the last `#startConsumer`. */
  #hasRequeued = false;
  #hasWarnedOfPriority = false;
  /** An error that the next `receive` throws if it has no messages. */
  #pendingError: Error | undefined;
  /** Interrupts the current `#wait`. */
  #wake: () => void = () => {};
  /** While `#replace` waits, ends that wait if the old consumer is full. Otherwise a no-op. */
  #recheckFull: () => void = () => {};

  /** @param isSingleActive True if the queue is known to have a single active consumer. */
  constructor(setup: ConsumerSetup, window: number, isSingleActive: boolean) {
    super(setup);
    this.#isSingleActive = isSingleActive;
    this.#window = Math.min(window, MAX_WINDOW);
  }

  async receive(max: number, waitMs: number): Promise<readonly Arrival[]> {
    const { book, context: { clock } } = this.setup;
    const nowMs = clock.elapsed();
    const deadlineMs = nowMs + waitMs;
    if (this.current === undefined) await this.open();
    if (nowMs - (this.buffer[0]?.atMs ?? nowMs) > MAX_BUFFERED_MS) await this.#shrink(0);
    if (this.buffer.length <= max) this.#ensureConsumer();
    if (this.#mustWait && waitMs <= 0) await this.#awaitReadyMessages();
    for (let leftMs = waitMs; this.#mustWait && leftMs > 0; leftMs = deadlineMs - clock.elapsed()) {
      const wasFull = this.#isFull;
      await this.#wait(wasFull ? Math.min(leftMs, FULL_WINDOW_WAIT_MS) : leftMs);
      // Messages that are delayed in the worker, or whose retry is being published, still count
      // against the prefetch. If they keep the consumer full, start a new one, which counts from 0.
      if (this.#mustWait && wasFull && this.#isFull) {
        this.#tryChange((channel) => this.#replace(channel));
      } else if (this.#mustWait) this.#ensureConsumer();
    }
    const error = this.#pendingError;
    this.#pendingError = undefined;
    if (book.stopped.aborted) return [];
    if (error !== undefined && this.buffer.length === 0) throw error;
    return this.buffer.splice(0, max);
  }

  /** Sets the window. It shrinks immediately, but grows only when a receive needs more messages. */
  resize(window: number): void {
    const previousWindow = this.#window;
    this.#window = Math.min(window, MAX_WINDOW);
    if (this.#window < previousWindow) void this.#shrink();
    else if (this.#mustWait) this.#wake();
  }

  override stop(): void {
    this.#recheckFull();
    this.#enqueueChange((channel) => this.#cancel(channel));
    super.stop();
    this.#wake();
  }

  override async untilArrivalsEnd(): Promise<void> {
    await super.untilArrivalsEnd();
    while (this.#changes !== undefined) await this.#changes;
  }

  protected override async start(consumerChannel: ConsumerChannel): Promise<void> {
    this.#lastTag = 0;
    this.#retryGrowthAtTag = 0;
    try {
      await this.#startConsumer(consumerChannel);
      if (this.setup.book.stopped.aborted) await this.#cancel(consumerChannel);
    } finally {
      // Clear the old channel's error: the new channel works, or the caller gets a better error.
      this.#pendingError = undefined;
    }
  }

  protected lost(cause: Error): void {
    this.#consumer = undefined;
    this.#pendingError = connectionError(`receive from '${this.setup.book.queue}'`, cause);
    this.#recheckFull();
    this.#wake();
  }

  /** True if a receive has no reason to return yet: no message, no error and no stop. */
  get #mustWait(): boolean {
    return this.buffer.length === 0 && this.#pendingError === undefined &&
      !this.setup.book.stopped.aborted;
  }

  /** True if the broker sees `prefetch` unsettled messages on the consumer, and sends no more. */
  get #isFull(): boolean {
    const consumer = this.#consumer;
    const acks = this.current?.acks;
    if (consumer === undefined || acks === undefined) return false;
    // The first comparison is only a shortcut that avoids the linear scan in `countUnsettledAfter`.
    return acks.unsettled + acks.unsent >= consumer.prefetch &&
      acks.countUnsettledAfter(consumer.afterTag) >= consumer.prefetch;
  }

  /** Starts a consumer if there is none, or replaces a consumer that is smaller than the window. */
  #ensureConsumer(): void {
    const consumer = this.#consumer;
    if (consumer === undefined) {
      if (this.buffer.length === 0) this.#tryChange((channel) => this.#startConsumer(channel));
    } else if (consumer.prefetch < this.#window) {
      if (this.#lastTag >= this.#retryGrowthAtTag || this.#isFull) {
        this.#tryChange((channel) => this.#replace(channel));
      }
    }
  }

  /** Starts a change, unless another is in progress or receiving has stopped. */
  #tryChange(change: (channel: ConsumerChannel) => Promise<void>): void {
    if (this.#changes === undefined && !this.setup.book.stopped.aborted) {
      this.#enqueueChange(change);
    }
  }

  #enqueueChange(change: (channel: ConsumerChannel) => Promise<void>): void {
    const consumerChannel = this.current;
    const previous = this.#changes;
    if (consumerChannel === undefined) return;
    const work = previous === undefined
      ? change(consumerChannel)
      : previous.then(() => change(consumerChannel));
    // A failure means that the channel has died, which is reported through `lost`.
    const finished: Promise<void> = work.catch(() => {}).then(() => {
      if (this.#changes === finished) this.#changes = undefined;
      this.#wake();
    });
    this.#changes = finished;
  }

  async #startConsumer(consumerChannel: ConsumerChannel): Promise<void> {
    const prefetch = Math.min(this.#window, this.#hasRequeued ? PREFETCH_AFTER_REQUEUE : Infinity);
    this.#hasRequeued = false;
    await consumerChannel.channel.prefetch(prefetch);
    await this.#register(consumerChannel, prefetch);
  }

  async #register(
    consumerChannel: ConsumerChannel,
    prefetch: number,
    priority: number = DEFAULT_PRIORITY,
  ): Promise<void> {
    const afterTag = this.#lastTag;
    const { consumerTag: tag } = await consumerChannel.channel.consume(
      this.setup.book.queue,
      (message) => this.#onMessage(message, consumerChannel),
      { priority },
    );
    if (consumerChannel === this.current) this.#consumer = { tag, prefetch, afterTag };
  }

  /**
   * Replaces the consumer once it is full, and starts the new consumer before it cancels the old.
   * A consumer that does not fill in time is large enough for now, and stays.
   */
  async #replace(consumerChannel: ConsumerChannel): Promise<void> {
    const { book: { stopped }, context: { clock } } = this.setup;
    const oldConsumer = this.#consumer!;
    const prefetch = this.#window;
    consumerChannel.acks.hold();
    try {
      await consumerChannel.channel.prefetch(prefetch);
      const filled = new AbortController();
      this.#recheckFull = (): void => {
        if (this.#isFull || stopped.aborted || consumerChannel.dead.aborted) filled.abort();
      };
      this.#recheckFull();
      await sleep(clock, FULL_WINDOW_WAIT_MS, filled.signal);
      this.#recheckFull = (): void => {};
      if (!this.#isFull || stopped.aborted || consumerChannel !== this.current) {
        this.#retryGrowthAtTag = this.#lastTag + oldConsumer.prefetch;
        return;
      }
      if (this.#isSingleActive) this.#warnIfPriorityIgnored();
      const priority = this.#isSingleActive ? REPLACEMENT_PRIORITY : DEFAULT_PRIORITY;
      await this.#register(consumerChannel, prefetch, priority);
      await consumerChannel.channel.cancel(oldConsumer.tag);
    } finally {
      consumerChannel.acks.release();
    }
  }

  /** Warns once on RabbitMQ 3, which ignores priorities when it picks the single active consumer. */
  #warnIfPriorityIgnored(): void {
    const { book: { queue }, broker, context } = this.setup;
    if (this.#hasWarnedOfPriority || !brokerVersionOf(broker.connection)?.startsWith("3.")) return;
    this.#hasWarnedOfPriority = true;
    const message = `waiting messages have filled the prefetch on '${queue}', so the worker is ` +
      "replacing its single active consumer. RabbitMQ 3 may then pause deliveries, or hand the " +
      "queue to another worker, which lets messages with the same key run concurrently. Raise " +
      "the 'prefetch' option, or upgrade to RabbitMQ 4";
    context.emit({ type: "warning", code: "setting", message });
  }

  /** Cancels the consumer, and requeues messages beyond `keepCount` (by default, the window). */
  async #shrink(keepCount?: number): Promise<void> {
    this.#enqueueChange(async (consumerChannel) => {
      await this.#cancel(consumerChannel);
      if (this.setup.book.stopped.aborted) return;
      const countToKeep = keepCount ?? Math.max(0, this.#window - this.inFlight);
      const { concurrency, recall } = this.setup.book.options;
      // A quorum queue redelivers in requeue order, so these messages would overtake older ones
      // that are requeued later. With a single handler, `recall` makes the worker requeue them all.
      if (concurrency === 1 && recall && this.buffer.length > countToKeep) return recall();
      this.#hasRequeued ||= this.buffer.length > countToKeep;
      // Not awaited: a message may be republished, and a refusal must not delay the next consumer.
      void this.requeueBuffer(countToKeep);
    });
    await this.#changes;
  }

  async #cancel(consumerChannel: ConsumerChannel): Promise<void> {
    const consumer = this.#consumer;
    if (consumer === undefined || consumerChannel !== this.current) return;
    consumerChannel.acks.hold();
    try {
      if (consumer.prefetch > 1) await this.#awaitPushed(consumerChannel, consumer);
      if (consumerChannel !== this.current) return;
      this.#consumer = undefined;
      await consumerChannel.channel.cancel(consumer.tag);
    } finally {
      consumerChannel.acks.release();
    }
  }

  /**
   * Waits for the messages that the broker is still pushing. On a cancel, a quorum queue takes back
   * messages in transit, and they would overtake the older ones that the worker requeues later.
   */
  async #awaitPushed(consumerChannel: ConsumerChannel, { afterTag }: Registration): Promise<void> {
    const { book: { queue }, context: { clock } } = this.setup;
    // As in `#awaitReadyMessages`, only two empty replies in a row show that nothing is in transit.
    let emptyCount = 0;
    for (
      let checks = 0;
      checks < MAX_IN_TRANSIT_CHECKS && emptyCount < 2 && !this.#isFull;
      checks++
    ) {
      const { messageCount } = await consumerChannel.channel.checkQueue(queue);
      // A consumer that has never had a message is assumed to be on standby for another, active
      // consumer. The ready messages are then not coming here, so the reply counts as empty.
      emptyCount = messageCount === 0 || this.#lastTag === afterTag ? emptyCount + 1 : 0;
      if (emptyCount === 0 && !this.#isFull) {
        await sleep(clock, CHECK_INTERVAL_MS, consumerChannel.dead);
      }
    }
  }

  #onMessage(message: RabbitMessage | null, consumerChannel: ConsumerChannel): void {
    if (consumerChannel !== this.current) return;
    // amqplib passes null when the broker cancels the consumer.
    if (message === null) {
      void this.#onBrokerCancel(consumerChannel);
      return;
    }
    this.#lastTag = message.fields.deliveryTag;
    this.buffer.push(consumerChannel.recordArrival(message));
    // Waking once is enough: the rest of this socket read is buffered before the receive resumes.
    if (this.buffer.length === 1) this.#wake();
    this.#recheckFull();
  }

  /**
   * Handles a cancel by the broker, which gives no reason. RabbitMQ 4.3 cancels at its
   * `consumer_timeout`, and takes the overdue message back. Closing the channel requeues the other
   * messages, and aborts their handlers.
   */
  async #onBrokerCancel(consumerChannel: ConsumerChannel): Promise<void> {
    const { book: { queue }, queues } = this.setup;
    // The reason is a guess, because a queue that is being deleted may still reply.
    const reason = consumerChannel.acks.unsettled > 0 && await queues.isResponsive(queue)
      ? "either a message was unacknowledged for longer than 'consumer_timeout', or the queue " +
        "is being deleted or moved"
      : "the queue was deleted or moved to another node";
    queues.forget(queue);
    consumerChannel.abandon(new Error(`the broker cancelled the consumer: ${reason}`));
  }

  /**
   * Lets a receive with no wait time get the messages that the queue already has. That takes two
   * `checkQueue` round trips: the first reply comes once the queue has passed its messages to the
   * broker's channel, and the second once that channel has sent them. A quorum queue may send them
   * later, but then it reports a count above 0, and the loop continues.
   */
  async #awaitReadyMessages(): Promise<void> {
    const { book: { queue }, context: { clock } } = this.setup;
    const deadlineMs = clock.elapsed() + MAX_READY_WAIT_MS;
    try {
      await this.#changes;
      await this.current?.channel.checkQueue(queue);
      while (this.#mustWait) {
        this.#ensureConsumer();
        const state = await this.current?.channel.checkQueue(queue);
        const mayArrive = this.#changes !== undefined ||
          !this.#isFull && (state?.messageCount ?? 0) > 0;
        if (!this.#mustWait || !mayArrive || clock.elapsed() >= deadlineMs) return;
        await this.#wait(CHECK_INTERVAL_MS);
      }
    } catch (error) {
      this.#pendingError ??= connectionError(`receive from '${queue}'`, error);
    }
  }

  #wait(ms: number): Promise<void> {
    const woken = new AbortController();
    // Passing a reason saves the cost of creating a `DOMException`.
    this.#wake = (): void => woken.abort(null);
    return sleep(this.setup.context.clock, ms, woken.signal);
  }
}
