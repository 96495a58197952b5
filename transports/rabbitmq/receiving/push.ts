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
 * @module
 */

import { sleep } from "@bq/core/transport";
import type { RabbitMessage } from "../client.ts";
import type { Arrived, ConsumerChannel } from "./consumer_channel.ts";
import { connectionError } from "../errors.ts";
import { Consumer, type ConsumerSetup } from "./consumer.ts";

/** How long a receive waits on a full consumer, and how long `#replace` waits for one to fill. */
const FULL_WINDOW_WAIT_MS = 50;

/** The longest wait for messages that the queue reports as ready. Another worker may take them. */
const MAX_READY_WAIT_MS = 1_000;
const CHECK_INTERVAL_MS = 5;

/**
 * Maximum number of times that `#awaitPushed` checks the queue before a cancel. It is a count,
 * because a timeout could expire while a handler blocks the process.
 */
const MAX_CHECKS = 100;

/**
 * A message that is buffered for longer is requeued. It may still have to wait in the worker, and
 * both waits count towards `consumer_timeout`.
 */
const MAX_BUFFERED_MS = 600_000;

/** AMQP's prefetch count is a 16-bit number. */
const MAX_WINDOW = 65_535;

/**
 * Caps the first consumer's prefetch after a requeue. Only this many single nacks are certain to
 * reach a quorum queue before a consumer that starts after them.
 */
const PREFETCH_AFTER_REQUEUE = 32;

/** An AMQP consumer that is registered with the broker. */
interface Registration {
  readonly tag: string;
  readonly prefetch: number;
  /** The channel's last delivery tag when this consumer started. Its messages have higher tags. */
  readonly afterTag: number;
}

/** Receives pushed messages, with a prefetch count that can be resized. */
export class PushConsumer extends Consumer {
  /** The prefetch count that the worker wants. The current consumer may still have another. */
  #window: number;
  /** Undefined without a channel, and after a shrink until the buffer is empty. */
  #consumer: Registration | undefined;
  /** Resolves when all queued changes have finished; undefined if there are none. Never rejects. */
  #change: Promise<void> | undefined;
  #lastTag = 0;
  /** After a failed attempt to grow, the next waits for this delivery tag or a full consumer. */
  #growsAtTag = 0;
  /** True if a shrink has requeued messages since the last `#consume`. */
  #hasRequeued = false;
  /** An error that the next `receive` throws if it has no messages. */
  #error: Error | undefined;
  /** Interrupts the current `#wait`. */
  #wake: () => void = () => {};
  /** Lets `#replace` check again whether the old consumer is full. Otherwise it does nothing. */
  #checkFilled: () => void = () => {};

  constructor(setup: ConsumerSetup, window: number) {
    super(setup);
    this.#window = Math.min(window, MAX_WINDOW);
  }

  async receive(max: number, waitMs: number): Promise<readonly Arrived[]> {
    const { book, context: { clock } } = this.setup;
    const nowMs = clock.elapsed();
    const deadlineMs = nowMs + waitMs;
    if (this.current === undefined) await this.open();
    if (nowMs - (this.buffer[0]?.atMs ?? nowMs) > MAX_BUFFERED_MS) await this.#shrink(0);
    if (this.buffer.length <= max) this.#ensureConsumer();
    if (this.#isIdle && waitMs <= 0) await this.#awaitReady();
    for (let leftMs = waitMs; this.#isIdle && leftMs > 0; leftMs = deadlineMs - clock.elapsed()) {
      const wasFull = this.#isFull;
      await this.#wait(wasFull ? Math.min(leftMs, FULL_WINDOW_WAIT_MS) : leftMs);
      // Messages that are delayed in the worker, or whose retry is being published, still count
      // against the prefetch. If they keep the consumer full, start a new one, which counts from 0.
      if (this.#isIdle && wasFull && this.#isFull) {
        this.#tryChange((channel) => this.#replace(channel));
      } else if (this.#isIdle) this.#ensureConsumer();
    }
    const error = this.#error;
    this.#error = undefined;
    if (book.stopped.aborted) return [];
    if (error !== undefined && this.buffer.length === 0) throw error;
    return this.buffer.splice(0, max);
  }

  /** Sets the window. It shrinks immediately, but grows only when a receive needs more messages. */
  resize(window: number): void {
    const previous = this.#window;
    this.#window = Math.min(window, MAX_WINDOW);
    if (this.#window < previous) void this.#shrink();
    else if (this.#isIdle) this.#wake();
  }

  override stop(): void {
    this.#checkFilled();
    this.#enqueueChange((channel) => this.#cancel(channel));
    super.stop();
    this.#wake();
  }

  override async untilArrivalsEnd(): Promise<void> {
    await super.untilArrivalsEnd();
    while (this.#change !== undefined) await this.#change;
  }

  protected override async start(consumerChannel: ConsumerChannel): Promise<void> {
    this.#lastTag = this.#growsAtTag = 0;
    try {
      await this.#consume(consumerChannel);
      if (this.setup.book.stopped.aborted) await this.#cancel(consumerChannel);
    } finally {
      // Clear the old channel's error: the new channel works, or the caller gets a better error.
      this.#error = undefined;
    }
  }

  protected lost(cause: Error): void {
    this.#consumer = undefined;
    this.#error = connectionError(`receive from '${this.setup.book.queue}'`, cause);
    this.#checkFilled();
    this.#wake();
  }

  /** True if a receive has no reason to return yet: no message, no error and no stop. */
  get #isIdle(): boolean {
    return this.buffer.length === 0 && this.#error === undefined &&
      !this.setup.book.stopped.aborted;
  }

  /** True if the broker sees `prefetch` unsettled messages on the consumer, and sends no more. */
  get #isFull(): boolean {
    const [consumer, acks] = [this.#consumer, this.current?.acks];
    if (consumer === undefined || acks === undefined) return false;
    return acks.unsettled + acks.unsent >= consumer.prefetch &&
      acks.owedAfter(consumer.afterTag) >= consumer.prefetch;
  }

  /** Starts a consumer if there is none, or replaces a consumer that is smaller than the window. */
  #ensureConsumer(): void {
    const consumer = this.#consumer;
    if (consumer === undefined) {
      if (this.buffer.length === 0) this.#tryChange((channel) => this.#consume(channel));
    } else if (consumer.prefetch < this.#window) {
      if (this.#lastTag >= this.#growsAtTag || this.#isFull) {
        this.#tryChange((channel) => this.#replace(channel));
      }
    }
  }

  /** Starts a change, unless another is in progress or receiving has stopped. */
  #tryChange(change: (channel: ConsumerChannel) => Promise<void>): void {
    if (this.#change === undefined && !this.setup.book.stopped.aborted) this.#enqueueChange(change);
  }

  #enqueueChange(change: (channel: ConsumerChannel) => Promise<void>): void {
    const [consumerChannel, previous] = [this.current, this.#change];
    if (consumerChannel === undefined) return;
    const work = previous === undefined
      ? change(consumerChannel)
      : previous.then(() => change(consumerChannel));
    // A failure means that the channel has died, which is reported through `lost`.
    const finished: Promise<void> = work.catch(() => {}).then(() => {
      if (this.#change === finished) this.#change = undefined;
      this.#wake();
    });
    this.#change = finished;
  }

  async #consume(consumerChannel: ConsumerChannel): Promise<void> {
    const prefetch = Math.min(this.#window, this.#hasRequeued ? PREFETCH_AFTER_REQUEUE : Infinity);
    this.#hasRequeued = false;
    await consumerChannel.channel.prefetch(prefetch);
    await this.#register(consumerChannel, prefetch);
  }

  async #register(consumerChannel: ConsumerChannel, prefetch: number): Promise<void> {
    const afterTag = this.#lastTag;
    const { consumerTag: tag } = await consumerChannel.channel.consume(
      this.setup.book.queue,
      (message) => this.#onMessage(message, consumerChannel),
    );
    if (consumerChannel === this.current) this.#consumer = { tag, prefetch, afterTag };
  }

  /**
   * Replaces the consumer once it is full, and starts the new consumer before it cancels the old.
   * A consumer that does not fill in time is large enough for now, and stays.
   */
  async #replace(consumerChannel: ConsumerChannel): Promise<void> {
    const { book: { stopped }, context: { clock } } = this.setup;
    const [old, prefetch] = [this.#consumer!, this.#window];
    consumerChannel.acks.hold();
    try {
      await consumerChannel.channel.prefetch(prefetch);
      const filled = new AbortController();
      this.#checkFilled = (): void => {
        if (this.#isFull || stopped.aborted || consumerChannel.dead.aborted) filled.abort();
      };
      this.#checkFilled();
      await sleep(clock, FULL_WINDOW_WAIT_MS, filled.signal);
      this.#checkFilled = (): void => {};
      if (!this.#isFull || stopped.aborted || consumerChannel !== this.current) {
        this.#growsAtTag = this.#lastTag + old.prefetch;
        return;
      }
      await this.#register(consumerChannel, prefetch);
      await consumerChannel.channel.cancel(old.tag);
    } finally {
      consumerChannel.acks.release();
    }
  }

  /** Cancels the consumer, and requeues messages beyond `keepCount` (by default, the window). */
  async #shrink(keepCount?: number): Promise<void> {
    this.#enqueueChange(async (consumerChannel) => {
      await this.#cancel(consumerChannel);
      if (this.setup.book.stopped.aborted) return;
      const keep = keepCount ?? Math.max(0, this.#window - this.inFlight);
      const { concurrency, recall } = this.setup.book.options;
      // A quorum queue redelivers in the order of the requeues, so older messages that stay and are
      // requeued later would be overtaken. With a single handler, `recall` requeues them all.
      if (concurrency === 1 && recall && this.buffer.length > keep) return recall();
      this.#hasRequeued ||= this.buffer.length > keep;
      // Not awaited: a message may be republished, and a refusal must not delay the next consumer.
      void this.requeueBuffer(keep);
    });
    await this.#change;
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
    // As in `#awaitReady`, it takes two consecutive replies to know that nothing is in transit.
    for (
      let [checks, quiet] = [0, 0];
      checks < MAX_CHECKS && quiet < 2 && !this.#isFull;
      checks++
    ) {
      const { messageCount } = await consumerChannel.channel.checkQueue(queue);
      // A consumer that has never had a message is taken to be on standby while another consumer is
      // active, so the ready messages are not coming here.
      quiet = messageCount === 0 || this.#lastTag === afterTag ? quiet + 1 : 0;
      if (quiet === 0 && !this.#isFull) await sleep(clock, CHECK_INTERVAL_MS, consumerChannel.dead);
    }
  }

  #onMessage(message: RabbitMessage | null, consumerChannel: ConsumerChannel): void {
    if (consumerChannel !== this.current) return;
    if (message === null) return void this.#onBrokerCancel(consumerChannel);
    this.#lastTag = message.fields.deliveryTag;
    // Waking once is enough: the rest of this socket read is buffered before the receive resumes.
    if (this.buffer.push(consumerChannel.came(message)) === 1) this.#wake();
    this.#checkFilled();
  }

  /**
   * Handles a cancel by the broker, which gives no reason. RabbitMQ 4.3 cancels at its
   * `consumer_timeout`, and takes the overdue message back. Closing the channel requeues the other
   * messages, and aborts their handlers.
   */
  async #onBrokerCancel(consumerChannel: ConsumerChannel): Promise<void> {
    const { book: { queue }, queues } = this.setup;
    // The reason is a guess, because a queue that is being deleted may still reply.
    const why = consumerChannel.acks.unsettled > 0 && await queues.answers(queue)
      ? "a message was unsettled for longer than its 'consumer_timeout', unless the queue is going away"
      : "the queue was deleted or moved to another node";
    queues.forget(queue);
    consumerChannel.abandon(new Error(`the broker cancelled the consumer: ${why}`));
  }

  /**
   * Lets a receive with no wait time get the messages that the queue already has. The broker
   * replies to the first check once the queue has passed its messages to the channel, and to the
   * second once the channel has sent them. A quorum queue may send them later, but then its count
   * is not 0.
   */
  async #awaitReady(): Promise<void> {
    const { book: { queue }, context: { clock } } = this.setup;
    const deadlineMs = clock.elapsed() + MAX_READY_WAIT_MS;
    try {
      await this.#change;
      await this.current?.channel.checkQueue(queue);
      while (this.#isIdle) {
        this.#ensureConsumer();
        const state = await this.current?.channel.checkQueue(queue);
        const mayArrive = this.#change !== undefined ||
          !this.#isFull && (state?.messageCount ?? 0) > 0;
        if (!this.#isIdle || !mayArrive || clock.elapsed() >= deadlineMs) return;
        await this.#wait(CHECK_INTERVAL_MS);
      }
    } catch (error) {
      this.#error ??= connectionError(`receive from '${queue}'`, error);
    }
  }

  #wait(ms: number): Promise<void> {
    const woken = new AbortController();
    // Passing a reason saves the cost of creating a `DOMException`.
    this.#wake = (): void => woken.abort(null);
    return sleep(this.setup.context.clock, ms, woken.signal);
  }
}
