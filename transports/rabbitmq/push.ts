/**
 * The RabbitMQ prefetch window, into which the broker pushes messages.
 *
 * @module
 */

import type { RabbitMessage } from "./client.ts";
import {
  type Arrived,
  type ConsumerChannel,
  type Died,
  type KnownQueues,
  openConsumerChannel,
  type Source,
  type SourceSetup,
} from "./consumer_channel.ts";
import { connectionError } from "./errors.ts";
import { nativeDeliveries } from "./message.ts";

/** Wait of a receive for a window whose messages are all in flight, in milliseconds. */
const FULL_WINDOW_WAIT_MS = 50;

/** Longest wait for the messages of a queue that has some, and the interval of the looks, in milliseconds; another worker may take them. */
const MAX_LOOK_MS = 1_000;
const LOOK_INTERVAL_MS = 5;

/**
 * Receives what the broker pushes into a window. The broker counts unacknowledged messages; a worker that
 * delays messages locally and asks for more gets another consumer, each with a window of its own.
 * Contract: Q6.
 */
export class PushSource implements Source {
  readonly #setup: SourceSetup;
  readonly #died: Died;
  readonly #window: Window;
  readonly #tags: string[] = [];
  /** Cancellations that the broker has not confirmed. */
  readonly #cancels: Set<Promise<void>> = new Set();
  #buffer: Arrived[] = [];
  #consumerChannel: ConsumerChannel | undefined;
  #opening: Promise<void> | undefined;
  /** Set while consumers with another window replace the current ones. */
  #resizing: Promise<void> | undefined;
  #trouble: Error | undefined;
  #wake: () => void = () => {};
  #ended = false;

  /**
   * @param setup Queue, connection and options.
   * @param died Called when the channel died, with its messages.
   */
  constructor(setup: SourceSetup, died: Died) {
    this.#setup = setup;
    this.#died = died;
    const { queue, known, options: { prefetch, concurrency = prefetch } } = setup;
    this.#window = new Window({ queue, known, prefetch, concurrency });
  }

  async open(): Promise<void> {
    if (this.#consumerChannel !== undefined || this.#ended) return;
    this.#opening ??= this.#open().finally(() => this.#opening = undefined);
    await this.#opening;
  }

  async receive(max: number, waitMs: number): Promise<readonly Arrived[]> {
    const { clock } = this.#setup.context;
    const endMs = clock.elapsed() + waitMs;
    await this.open();
    if (this.#resizing === undefined) void this.#narrow();
    if (this.#isIdle && waitMs <= 0) await this.#look();
    for (let leftMs = waitMs; this.#isIdle && leftMs > 0; leftMs = endMs - clock.elapsed()) {
      if (this.#isFull) await this.#wait(Math.min(leftMs, FULL_WINDOW_WAIT_MS));
      else await this.#wait(leftMs);
      if (this.#isIdle && this.#isFull) await this.#widen();
    }
    const trouble = this.#trouble;
    this.#trouble = undefined;
    if (this.#ended) return [];
    if (trouble !== undefined && this.#buffer.length === 0) throw trouble;
    return this.#buffer.splice(0, max);
  }

  get buffered(): number {
    return this.#buffer.length;
  }

  end(): void {
    if (this.#ended) return;
    this.#ended = true;
    // Before any message is returned, or the broker would push it here again.
    while (this.#tags.length > 0) void this.#cancel();
    for (const arrived of this.#buffer.splice(0)) this.#setup.giveBack(arrived);
    this.#wake();
  }

  async quiet(): Promise<void> {
    await this.#opening?.catch(() => {});
    await this.#resizing;
    await Promise.all(this.#cancels);
  }

  async close(): Promise<void> {
    this.end();
    await this.#opening?.catch(() => {});
    await this.#consumerChannel?.close();
  }

  /** True when a receive has neither a message nor an error yet. */
  get #isIdle(): boolean {
    return this.#buffer.length === 0 && this.#trouble === undefined && !this.#ended;
  }

  /** True when the broker pushes nothing because the worker has a full window in flight. */
  get #isFull(): boolean {
    const { unsettled } = this.#setup;
    return this.#consumerChannel !== undefined && this.#resizing === undefined &&
      unsettled() >= this.#tags.length * this.#window.size;
  }

  async #open(): Promise<void> {
    const { broker, queues, queue } = this.#setup;
    try {
      const consumerChannel = await openConsumerChannel(
        this.#setup,
        (...end) => this.#lost(...end),
      );
      this.#consumerChannel = consumerChannel;
      await consumerChannel.channel.prefetch(this.#window.size);
      await this.#consume(consumerChannel);
      this.#trouble = undefined;
    } catch (error) {
      // This error is more precise than that of a channel that died meanwhile.
      this.#trouble = undefined;
      const consumerChannel = this.#consumerChannel;
      this.#consumerChannel = undefined;
      queues.forget(queue);
      await consumerChannel?.close();
      throw connectionError(`consume from '${queue}'`, broker.explain(error));
    }
  }

  async #consume(consumerChannel: ConsumerChannel): Promise<void> {
    const { queue } = this.#setup;
    const { consumerTag } = await consumerChannel.channel.consume(
      queue,
      (message) => this.#came(message, consumerChannel),
    );
    this.#tags.push(consumerTag);
    if (this.#ended) void this.#cancel();
  }

  async #widen(): Promise<void> {
    const consumerChannel = this.#consumerChannel;
    try {
      if (consumerChannel !== undefined) await this.#consume(consumerChannel);
    } catch {
      // The channel died, and says so itself.
    }
  }

  /** Cancels consumers when the worker has settled as many messages, so that one window stays free. */
  async #narrow(): Promise<void> {
    const { unsettled } = this.#setup;
    const cancelled: Promise<void>[] = [];
    const { size } = this.#window;
    while (this.#tags.length > 1 && unsettled() <= (this.#tags.length - 2) * size) {
      cancelled.push(this.#cancel());
    }
    if (cancelled.length === 0) return;
    await Promise.all(cancelled);
    this.#shorten();
  }

  /** Returns messages beyond the windows that are left. */
  #shorten(): void {
    const stay = Math.max(1, this.#tags.length) * this.#window.size;
    for (const arrived of this.#buffer.splice(stay)) this.#setup.giveBack(arrived);
  }

  /** Replaces the consumers: the broker applies a new window to later consumers alone. */
  async #resize(): Promise<void> {
    const consumerChannel = this.#consumerChannel;
    if (consumerChannel === undefined || this.#ended) return;
    try {
      await Promise.all(Array.from(this.#tags, () => this.#cancel()));
      await consumerChannel.channel.prefetch(this.#window.size);
      await this.#consume(consumerChannel);
      this.#shorten();
    } catch {
      // The channel died, and says so itself.
    }
  }

  #cancel(): Promise<void> {
    const cancel = this.#cancelOne(this.#consumerChannel, this.#tags.pop());
    this.#cancels.add(cancel);
    return cancel.finally(() => this.#cancels.delete(cancel));
  }

  async #cancelOne(
    consumerChannel: ConsumerChannel | undefined,
    tag: string | undefined,
  ): Promise<void> {
    try {
      if (tag !== undefined) await consumerChannel?.channel.cancel(tag);
    } catch {
      // The channel is dead, and its consumers with it.
    }
  }

  #came(message: RabbitMessage | null, consumerChannel: ConsumerChannel): void {
    if (message === null) {
      this.#setup.queues.forget(this.#setup.queue);
      const why = "the broker ended the consumer: the queue was deleted or moved to another node";
      return consumerChannel.abandon(new Error(why));
    }
    consumerChannel.came(message);
    if (this.#ended) return this.#setup.giveBack({ message, consumerChannel });
    const look = this.#window.look(message);
    if (look === "ask") return void consumerChannel.giveBack(message);
    if (look === "resize") this.#resizing ??= this.#resize().finally(() => this.#resized());
    this.#buffer.push({ message, consumerChannel });
    // Messages of the same read arrive before the receive resolves.
    if (this.#buffer.length === 1) this.#wake();
  }

  #resized(): void {
    this.#resizing = undefined;
    this.#wake();
  }

  #lost(consumerChannel: ConsumerChannel, cause: Error, alone: boolean): void {
    this.#window.forget();
    if (this.#consumerChannel === consumerChannel) {
      this.#consumerChannel = undefined;
      this.#tags.length = 0;
    }
    this.#buffer = this.#buffer.filter((arrived) => arrived.consumerChannel !== consumerChannel);
    this.#trouble = connectionError(`receive from '${this.#setup.queue}'`, cause);
    this.#died(consumerChannel, cause, alone);
    this.#wake();
  }

  /**
   * Waits for the messages that the queue has. The broker answers the first check when the queue has given its
   * messages to the channel, and the second when the channel has sent them; a quorum queue may send them
   * later, and then its count is not 0.
   */
  async #look(): Promise<void> {
    const { queue, context: { clock } } = this.#setup;
    const endMs = clock.elapsed() + MAX_LOOK_MS;
    try {
      await this.#resizing;
      await this.#consumerChannel?.channel.checkQueue(queue);
      while (this.#isIdle) {
        const state = await this.#consumerChannel?.channel.checkQueue(queue);
        const mayCome = this.#window.asking || this.#resizing !== undefined ||
          !this.#isFull && (state?.messageCount ?? 0) > 0;
        if (!this.#isIdle || !mayCome || clock.elapsed() >= endMs) return;
        await this.#wait(LOOK_INTERVAL_MS);
      }
    } catch (error) {
      this.#trouble ??= connectionError(`receive from '${queue}'`, error);
    }
  }

  async #wait(ms: number): Promise<void> {
    const woken = new AbortController();
    this.#wake = (): void => woken.abort();
    await this.#setup.context.clock.sleep(ms, woken.signal);
  }
}

/** Largest window that the protocol has a number for. */
const MAX_WINDOW = 65_535;

/** Most messages that are returned to learn whether the queue counts; another worker may get them. */
const MAX_PROBES = 3;

/** Options of {@linkcode Window}. */
export interface WindowSetup {
  readonly queue: string;
  /** Window that the user wants. */
  readonly prefetch: number;
  /** Handlers at a time; more messages in the window wait. */
  readonly concurrency: number;
  /** Known queues, shared by the subscriptions of a transport. */
  readonly known: KnownQueues;
}

/** The consequence of a message for the window. */
export type Look = "keep" | "resize" | "ask";

/**
 * The size of the window on one queue. Where the broker counts deliveries, as quorum queues do, it is no
 * larger than the number of handlers: each further message would be returned when the worker stops, and be
 * counted. A redelivered message shows whether its queue counts: it has a count, or none. A first delivery
 * never has one, so one is returned to learn that, where it makes a difference.
 */
export class Window {
  readonly #setup: WindowSetup;
  readonly #wide: number;
  readonly #narrow: number;
  #probes = 0;
  #asking = false;

  /** @param setup Queue, prefetch and handlers. */
  constructor(setup: WindowSetup) {
    this.#setup = setup;
    this.#wide = Math.min(setup.prefetch, MAX_WINDOW);
    this.#narrow = Math.min(this.#wide, setup.concurrency);
  }

  /** Messages that one consumer may have unacknowledged. */
  get size(): number {
    return this.#counts === false ? this.#wide : this.#narrow;
  }

  /** True when a message was returned and no redelivery has arrived since. */
  get asking(): boolean {
    return this.#asking;
  }

  /**
   * Learns from a message that arrived.
   *
   * @returns `keep` for the same window, `resize` for another size, `ask` to return this message.
   */
  look({ properties, fields }: RabbitMessage): Look {
    if (this.#narrow === this.#wide) return "keep";
    const isCounted = nativeDeliveries(properties.headers) !== undefined;
    if (isCounted || fields.redelivered) {
      this.#asking = false;
      if (this.#counts === isCounted) return "keep";
      const before = this.size;
      this.#setup.known.set(this.#setup.queue, isCounted);
      return this.size === before ? "keep" : "resize";
    }
    if (this.#counts !== undefined || this.#asking || this.#probes >= MAX_PROBES) {
      return "keep";
    }
    this.#probes++;
    this.#asking = true;
    return "ask";
  }

  /** Forgets the returned message; its channel is dead. */
  forget(): void {
    this.#asking = false;
  }

  get #counts(): boolean | undefined {
    return this.#setup.known.get(this.#setup.queue);
  }
}
