/**
 * The base class of `PushConsumer` and `PullConsumer`. It owns the channel for one queue, and
 * reopens it after a loss. Messages that the worker has not yet received wait in a _buffer_.
 *
 * @module
 */

import type { Book, TransportContext } from "@bq/core/transport";
import type { Queues } from "../publishing/queues.ts";
import type { BrokerConnection } from "../connection.ts";
import { type Arrival, ConsumerChannel } from "./consumer_channel.ts";
import { withTimeoutHint } from "./consumer_timeout.ts";
import { connectionError } from "../errors.ts";

export interface ConsumerSetup {
  /** The ledger of unsettled deliveries. Its signal `stopped` aborts when receiving stops. */
  readonly book: Book<Arrival>;
  readonly context: TransportContext;
  readonly broker: BrokerConnection;
  readonly queues: Queues;
  /** Requeues a message that the worker never received. */
  requeue(arrived: Arrival): Promise<unknown>;
}

/** Takes the messages of one queue from the broker. */
export abstract class Consumer {
  /** The open channel. When it dies, the broker requeues its messages, so `buffer` is cleared. */
  current: ConsumerChannel | undefined;
  protected buffer: Arrival[] = [];
  protected readonly setup: ConsumerSetup;
  #opening: Promise<void> | undefined;

  constructor(setup: ConsumerSetup) {
    this.setup = setup;
  }

  get buffered(): number {
    return this.buffer.length;
  }

  /** The number of messages that the worker has received and not yet settled. */
  get inFlight(): number {
    return (this.current?.acks.unsettled ?? 0) - this.buffer.length;
  }

  /** Opens the channel, unless it is already open or receiving has stopped. */
  async open(): Promise<void> {
    if (this.current !== undefined || this.setup.book.stopped.aborted) return;
    this.#opening ??= this.#open().finally(() => this.#opening = undefined);
    await this.#opening;
  }

  /** Takes up to `max` messages, and waits up to `waitMs` for the first. */
  abstract receive(max: number, waitMs: number): Promise<readonly Arrival[]>;

  /** Stops receiving. Buffered messages stay here until `requeueBuffer` is called. */
  stop(): void {
    // A closing channel can drop acks. `windDown` switches to a safe way of sending them, which
    // starts once no more messages can arrive.
    this.current?.acks.windDown(this.untilArrivalsEnd());
  }

  /** Requeues the buffered messages, except for the first `keepCount`. */
  async requeueBuffer(keepCount: number = 0): Promise<void> {
    await Promise.all(this.buffer.splice(keepCount).map((arrived) => this.setup.requeue(arrived)));
  }

  /** Resolves, after `stop`, when no further message can arrive. It never rejects. */
  async untilArrivalsEnd(): Promise<void> {
    await this.#opening?.catch(() => {});
  }

  /** Called with each new channel, to start deliveries on it. */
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
      this.current = new ConsumerChannel(
        channel,
        queue,
        clock,
        () => broker.outageError,
        this.#onDeath,
      );
      if (!stopped.aborted) await this.start(this.current);
    } catch (error) {
      const failedChannel = this.current;
      this.current = undefined;
      this.buffer = [];
      queues.forget(queue);
      await failedChannel?.close();
      throw connectionError(`receive from '${queue}'`, broker.resolveRootCause(error));
    }
  }

  readonly #onDeath = (channel: ConsumerChannel, cause: Error, isChannelOnly: boolean): void => {
    const { book, context } = this.setup;
    this.current = undefined;
    this.buffer = [];
    this.lost(cause);
    if (isChannelOnly) {
      const message = `the channel for '${book.queue}' was lost: ${withTimeoutHint(cause.message)}`;
      context.emit({ type: "warning", code: "channelLost", message });
    }
    book.lose(cause, ({ consumerChannel }) => consumerChannel === channel);
  };
}
