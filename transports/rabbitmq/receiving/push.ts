/**
 * The RabbitMQ prefetch window, into which the broker pushes messages.
 *
 * @module
 */

import { sleep } from "@bq/core/transport";
import type { RabbitMessage } from "../client.ts";
import type { Arrived, ConsumerChannel } from "./consumer_channel.ts";
import { connectionError } from "../errors.ts";
import { Consumer, type ConsumerSetup } from "./consumer.ts";

/** Wait of a receive for a window whose messages are all in flight, and for a window to fill, in milliseconds. */
const FULL_WINDOW_WAIT_MS = 50;

/** Longest wait for the messages of a queue that has some, in milliseconds. Another worker may take them. */
const MAX_LOOK_MS = 1_000;
const LOOK_INTERVAL_MS = 5;

/** The most questions to the queue before a cancel. A time would run out when a handler blocks the process. */
const MAX_CHECKS = 100;

/** Longest time in the buffer, in milliseconds. The wait in the worker follows, and both count towards `consumer_timeout`. */
const MAX_BUFFERED_MS = 600_000;

/** Largest window that the protocol has a number for. */
const MAX_WINDOW = 65_535;

/** The number of single returns that a quorum queue is sure to have before a consumer that begins after them. */
const PROMPT_RETURNS = 32;

/** A consumer at the broker. */
interface Registration {
  readonly tag: string;
  readonly prefetch: number;
  /** The last delivery tag before its first message. */
  readonly afterTag: number;
}

/**
 * Receives what the broker pushes into a window. The broker applies a prefetch only to a new consumer, so one of
 * another size takes the place of the current one. Only one gets messages at a time, which keeps their order. Contract: Q6.
 */
export class PushConsumer extends Consumer {
  /** The size that the worker wants. */
  #window: number;
  /** It is absent after a shrink, until the buffer is used up. */
  #consumer: Registration | undefined;
  /** Set while the consumer is replaced or cancelled. It never rejects. */
  #change: Promise<void> | undefined;
  #lastTag = 0;
  /** The window grows when it is full, or once the message with this tag has come. */
  #growsAtTag = 0;
  #hasReturned = false;
  #trouble: Error | undefined;
  #wake: () => void = () => {};
  #came: () => void = () => {};

  constructor(setup: ConsumerSetup, window: number) {
    super(setup);
    this.#window = Math.min(window, MAX_WINDOW);
  }

  async receive(max: number, waitMs: number): Promise<readonly Arrived[]> {
    const { book, context: { clock } } = this.setup;
    const nowMs = clock.elapsed();
    const endMs = nowMs + waitMs;
    if (this.current === undefined) await this.open();
    if (nowMs - (this.buffer[0]?.atMs ?? nowMs) > MAX_BUFFERED_MS) await this.#shrink(0);
    if (this.buffer.length <= max) this.#supply();
    if (this.#isIdle && waitMs <= 0) await this.#look();
    for (let leftMs = waitMs; this.#isIdle && leftMs > 0; leftMs = endMs - clock.elapsed()) {
      const wasFull = this.#isFull;
      await this.#wait(wasFull ? Math.min(leftMs, FULL_WINDOW_WAIT_MS) : leftMs);
      // The broker counts messages that are delayed locally, or whose copy is being written.
      if (this.#isIdle && wasFull && this.#isFull) this.#begin((on) => this.#replace(on));
      else if (this.#isIdle) this.#supply();
    }
    const trouble = this.#trouble;
    this.#trouble = undefined;
    if (book.stopped.aborted) return [];
    if (trouble !== undefined && this.buffer.length === 0) throw trouble;
    return this.buffer.splice(0, max);
  }

  /** Sets the size of the window. It grows when a receive needs that, and shrinks at once. */
  resize(window: number): void {
    const before = this.#window;
    this.#window = Math.min(window, MAX_WINDOW);
    if (this.#window < before) void this.#shrink();
    else if (this.#isIdle) this.#wake();
  }

  override stop(): void {
    this.#came();
    this.#enqueue((on) => this.#cancel(on));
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
      // Either the loss is over, or the caller gets a more precise error.
      this.#trouble = undefined;
    }
  }

  protected lost(cause: Error): void {
    this.#consumer = undefined;
    this.#trouble = connectionError(`receive from '${this.setup.book.queue}'`, cause);
    this.#came();
    this.#wake();
  }

  /** True when a receive has neither a message nor an error yet. */
  get #isIdle(): boolean {
    return this.buffer.length === 0 && this.#trouble === undefined &&
      !this.setup.book.stopped.aborted;
  }

  /** True when the broker pushes nothing, because it knows a whole window as unsettled. */
  get #isFull(): boolean {
    const [consumer, acks] = [this.#consumer, this.current?.acks];
    if (consumer === undefined || acks === undefined) return false;
    return acks.unsettled + acks.unsent >= consumer.prefetch &&
      acks.owedAfter(consumer.afterTag) >= consumer.prefetch;
  }

  /** Makes a consumer where there is none, or where it is too small. */
  #supply(): void {
    const consumer = this.#consumer;
    if (consumer === undefined) {
      if (this.buffer.length === 0) this.#begin((on) => this.#consume(on));
    } else if (consumer.prefetch < this.#window) {
      if (this.#lastTag >= this.#growsAtTag || this.#isFull) this.#begin((on) => this.#replace(on));
    }
  }

  /** Begins a change, unless one is under way or receiving has ended. */
  #begin(change: (on: ConsumerChannel) => Promise<void>): void {
    if (this.#change === undefined && !this.setup.book.stopped.aborted) this.#enqueue(change);
  }

  #enqueue(change: (on: ConsumerChannel) => Promise<void>): void {
    const [on, before] = [this.current, this.#change];
    if (on === undefined) return;
    const work = before === undefined ? change(on) : before.then(() => change(on));
    // After a failure the channel has died, which it reports itself.
    const over: Promise<void> = work.catch(() => {}).then(() => {
      if (this.#change === over) this.#change = undefined;
      this.#wake();
    });
    this.#change = over;
  }

  async #consume(on: ConsumerChannel): Promise<void> {
    const prefetch = Math.min(this.#window, this.#hasReturned ? PROMPT_RETURNS : Infinity);
    this.#hasReturned = false;
    await on.channel.prefetch(prefetch);
    await this.#register(on, prefetch);
  }

  async #register(on: ConsumerChannel, prefetch: number): Promise<void> {
    const afterTag = this.#lastTag;
    const { consumerTag: tag } = await on.channel.consume(
      this.setup.book.queue,
      (message) => this.#take(message, on),
    );
    if (on === this.current) this.#consumer = { tag, prefetch, afterTag };
  }

  /**
   * Lets the consumer fill, so that it gets nothing more, and begins the next one before it ends. A consumer that
   * does not fill is large enough for now.
   */
  async #replace(on: ConsumerChannel): Promise<void> {
    const { book: { stopped }, context: { clock } } = this.setup;
    const [old, prefetch] = [this.#consumer!, this.#window];
    on.acks.hold();
    try {
      await on.channel.prefetch(prefetch);
      const filled = new AbortController();
      this.#came = (): void => {
        if (this.#isFull || stopped.aborted || on.dead.aborted) filled.abort();
      };
      this.#came();
      await sleep(clock, FULL_WINDOW_WAIT_MS, filled.signal);
      this.#came = (): void => {};
      if (!this.#isFull || stopped.aborted || on !== this.current) {
        this.#growsAtTag = this.#lastTag + old.prefetch;
        return;
      }
      await this.#register(on, prefetch);
      await on.channel.cancel(old.tag);
    } finally {
      on.acks.release();
    }
  }

  /** Ends the consumer, and returns the buffered messages beyond the window, or beyond the first `kept`. */
  async #shrink(kept?: number): Promise<void> {
    this.#enqueue(async (on) => {
      await this.#cancel(on);
      if (this.setup.book.stopped.aborted) return;
      const stay = kept ?? Math.max(0, this.#window - this.inFlight);
      const { concurrency, recall } = this.setup.book.options;
      // A quorum queue would put a later return of those that stay behind these. So for a single handler all go back.
      if (concurrency === 1 && recall && this.buffer.length > stay) return recall();
      this.#hasReturned ||= this.buffer.length > stay;
      // A copy that its queue refuses must not hold up the next consumer.
      void this.requeueBuffer(stay);
    });
    await this.#change;
  }

  async #cancel(on: ConsumerChannel): Promise<void> {
    const consumer = this.#consumer;
    if (consumer === undefined || on !== this.current) return;
    on.acks.hold();
    try {
      if (consumer.prefetch > 1) await this.#awaitPushed(on, consumer);
      if (on !== this.current) return;
      this.#consumer = undefined;
      await on.channel.cancel(consumer.tag);
    } finally {
      on.acks.release();
    }
  }

  /**
   * Waits for what the broker still pushes. At a cancel, a quorum queue takes back the messages that are on their way.
   * They would then stand before the earlier ones, which the worker returns after the cancel.
   */
  async #awaitPushed(on: ConsumerChannel, { afterTag }: Registration): Promise<void> {
    const { book: { queue }, context: { clock } } = this.setup;
    // As in `#look`, it takes two answers to know that nothing is on its way.
    for (let [checks, calm] = [0, 0]; checks < MAX_CHECKS && calm < 2 && !this.#isFull; checks++) {
      const { messageCount } = await on.channel.checkQueue(queue);
      // A consumer that has never had a message stands by for another one.
      calm = messageCount === 0 || this.#lastTag === afterTag ? calm + 1 : 0;
      if (calm === 0 && !this.#isFull) await sleep(clock, LOOK_INTERVAL_MS, on.dead);
    }
  }

  #take(message: RabbitMessage | null, on: ConsumerChannel): void {
    if (on !== this.current) return;
    if (message === null) return void this.#cancelled(on);
    this.#lastTag = message.fields.deliveryTag;
    // The other messages of the same read arrive before the receive resolves.
    if (this.buffer.push(on.came(message)) === 1) this.#wake();
    this.#came();
  }

  /**
   * The broker has cancelled a consumer, and does not say why. RabbitMQ 4.3 does so at the `consumer_timeout`, and
   * takes the late message back. The end of the channel frees the others, and aborts their handlers.
   */
  async #cancelled(consumerChannel: ConsumerChannel): Promise<void> {
    const { book: { queue }, queues } = this.setup;
    // A queue that is being deleted may still answer.
    const why = consumerChannel.acks.unsettled > 0 && await queues.answers(queue)
      ? "a message was unsettled for longer than its 'consumer_timeout', unless the queue is going away"
      : "the queue was deleted or moved to another node";
    queues.forget(queue);
    consumerChannel.abandon(new Error(`the broker cancelled the consumer: ${why}`));
  }

  /**
   * Waits for the messages that the queue has. The broker answers the first check when the queue has given its
   * messages to the channel, and the second when the channel has sent them. A quorum queue may send them
   * later, and then its count is not 0.
   */
  async #look(): Promise<void> {
    const { book: { queue }, context: { clock } } = this.setup;
    const endMs = clock.elapsed() + MAX_LOOK_MS;
    try {
      await this.#change;
      await this.current?.channel.checkQueue(queue);
      while (this.#isIdle) {
        this.#supply();
        const state = await this.current?.channel.checkQueue(queue);
        const mayCome = this.#change !== undefined ||
          !this.#isFull && (state?.messageCount ?? 0) > 0;
        if (!this.#isIdle || !mayCome || clock.elapsed() >= endMs) return;
        await this.#wait(LOOK_INTERVAL_MS);
      }
    } catch (error) {
      this.#trouble ??= connectionError(`receive from '${queue}'`, error);
    }
  }

  #wait(ms: number): Promise<void> {
    const woken = new AbortController();
    // With a reason, an abort makes no exception object.
    this.#wake = (): void => woken.abort(null);
    return sleep(this.setup.context.clock, ms, woken.signal);
  }
}
