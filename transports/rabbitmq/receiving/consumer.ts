/**
 * The part that both ways of receiving share: a channel that is opened again after each loss.
 *
 * @module
 */

import type { Book, TransportContext } from "@bq/core/transport";
import type { Queues } from "../publishing/queues.ts";
import type { BrokerConnection } from "../connection.ts";
import { type Arrived, ConsumerChannel } from "./consumer_channel.ts";
import { withTimeoutCure } from "./consumer_timeout.ts";
import { connectionError } from "../errors.ts";

/** The collaborators of a {@linkcode Consumer}. */
export interface ConsumerSetup {
  readonly book: Book<Arrived>;
  readonly context: TransportContext;
  readonly broker: BrokerConnection;
  readonly queues: Queues;
  /** Requeues a message that the worker never received. */
  requeue(arrived: Arrived): Promise<unknown>;
}

/** Takes the messages of one queue from the broker. */
export abstract class Consumer {
  /** The channel, while it lives. */
  current: ConsumerChannel | undefined;
  /** Messages that have arrived and were not yet received. */
  protected buffer: Arrived[] = [];
  protected readonly setup: ConsumerSetup;
  #opening: Promise<void> | undefined;

  constructor(setup: ConsumerSetup) {
    this.setup = setup;
  }

  /** Number of messages that have arrived and were not yet received. */
  get buffered(): number {
    return this.buffer.length;
  }

  /** Number of messages that were received and are not settled at the broker. */
  get inFlight(): number {
    return (this.current?.acks.unsettled ?? 0) - this.buffer.length;
  }

  /** Opens the channel, unless it is open or receiving has ended. */
  async open(): Promise<void> {
    if (this.current !== undefined || this.setup.book.stopped.aborted) return;
    await (this.#opening ??= this.#open().finally(() => this.#opening = undefined));
  }

  /** Takes up to `max` messages, and waits up to `waitMs` for the first. */
  abstract receive(max: number, waitMs: number): Promise<readonly Arrived[]>;

  /** Tells the broker that receiving has ended. The buffered messages stay until `requeueBuffer`. */
  stop(): void {
    this.current?.acks.windDown(this.untilArrivalsEnd());
  }

  /** Requeues the buffered messages, but for the first `kept`. */
  async requeueBuffer(kept: number = 0): Promise<void> {
    await Promise.all(this.buffer.splice(kept).map((arrived) => this.setup.requeue(arrived)));
  }

  /** Resolves, after `stop`, when no further message can arrive. It never rejects. */
  async untilArrivalsEnd(): Promise<void> {
    await this.#opening?.catch(() => {});
  }

  /** Makes the messages flow on a new channel. */
  protected async start(_consumerChannel: ConsumerChannel): Promise<void> {}

  /** Called when the channel has died. */
  protected abstract lost(cause: Error): void;

  async #open(): Promise<void> {
    const { broker, queues, context: { clock }, book: { queue, stopped } } = this.setup;
    try {
      const { connection } = broker;
      if (connection === undefined) throw broker.outageError;
      await queues.prepare({ queue });
      const channel = await connection.createChannel();
      this.current = new ConsumerChannel(channel, clock, () => broker.outageError, this.#died);
      if (!stopped.aborted) await this.start(this.current);
    } catch (error) {
      const failed = this.current;
      this.current = undefined;
      this.buffer = [];
      queues.forget(queue);
      await failed?.close();
      throw connectionError(`receive from '${queue}'`, broker.explain(error));
    }
  }

  readonly #died = (dead: ConsumerChannel, cause: Error, alone: boolean): void => {
    const { book, context } = this.setup;
    this.current = undefined;
    this.buffer = [];
    this.lost(cause);
    if (alone) {
      const message = `the channel of '${book.queue}' was lost: ${withTimeoutCure(cause.message)}`;
      context.emit({ type: "warning", code: "channelLost", message });
    }
    book.lose(cause, ({ consumerChannel }) => consumerChannel === dead);
  };
}
