/**
 * Wraps the AMQP channel on which a `Consumer` receives, and tracks whether it is still alive.
 *
 * @module
 */

import { asError, type Clock } from "@bq/core/transport";
import type { RabbitChannel, RabbitMessage } from "../client.ts";
import { SettlementBatcher } from "./settles.ts";

/** A message, and the channel on which it arrived. */
export interface Arrival {
  readonly message: RabbitMessage;
  readonly consumerChannel: ConsumerChannel;
  /** The arrival time, by `Clock.elapsed`. */
  readonly atMs: number;
}

/** Called when a channel has died. `isChannelOnly` is true if its connection is still up. */
export type DeathListener = (
  consumerChannel: ConsumerChannel,
  cause: Error,
  isChannelOnly: boolean,
) => void;

/**
 * A message can be settled only on the channel that delivered it. Once the channel is dead, the
 * broker has requeued the message, and its delivery tag means another message on the next channel.
 */
export class ConsumerChannel {
  readonly channel: RabbitChannel;
  /** Tracks the unsettled messages, and batches their acks and nacks. */
  readonly acks: SettlementBatcher;
  readonly #queue: string;
  readonly #clock: Clock;
  readonly #onDeath: DeathListener;
  readonly #deathController: AbortController = new AbortController();

  /**
   * @param getOutageError Returns why the connection was lost, if the channel emitted no error.
   * @param onDeath Called once when the channel dies, but not after `close`.
   */
  constructor(
    channel: RabbitChannel,
    queue: string,
    clock: Clock,
    getOutageError: () => Error,
    onDeath: DeathListener,
  ) {
    this.channel = channel;
    this.acks = new SettlementBatcher(channel, clock, this.dead);
    this.#queue = queue;
    this.#clock = clock;
    this.#onDeath = onDeath;
    let channelError: Error | undefined;
    channel.on("error", (error: Error) => void (channelError = asError(error)));
    channel.on(
      "close",
      () => this.#markDead(channelError ?? getOutageError(), channelError !== undefined),
    );
  }

  /** Aborts when messages can no longer be settled on this channel. */
  get dead(): AbortSignal {
    return this.#deathController.signal;
  }

  /** Records the arrival of a message, which is now unsettled. */
  recordArrival(message: RabbitMessage): Arrival {
    this.acks.recordArrival(message);
    return { message, consumerChannel: this, atMs: this.#clock.elapsed() };
  }

  /** Acknowledges a message. Returns false if the channel is dead. */
  ack(message: RabbitMessage): boolean {
    this.acks.ack(message);
    this.acks.flush();
    return !this.dead.aborted;
  }

  /** Requeues a message. Returns false if the channel died; the broker has then requeued it. */
  async nack(message: RabbitMessage): Promise<boolean> {
    this.acks.nack(message);
    await this.acks.flushNow();
    return !this.dead.aborted;
  }

  /** Closes a channel that the broker no longer serves, and reports it as dead. */
  abandon(cause: Error): void {
    if (this.dead.aborted) return;
    this.#markDead(cause, true);
    void this.channel.close().catch(() => {});
  }

  /** Sends all pending acks and nacks, and closes. The broker requeues what is still unsettled. */
  async close(): Promise<void> {
    await this.acks.end();
    if (this.dead.aborted) return;
    this.#deathController.abort();
    await this.acks.openConsumers.untilSafeToClose(this.channel, this.#queue, this.#clock);
    // This fails if the connection was just lost, which closes the channel too.
    await this.channel.close().catch(() => {});
  }

  #markDead(cause: Error, isChannelOnly: boolean): void {
    if (this.dead.aborted) return;
    this.#deathController.abort();
    this.#onDeath(this, cause, isChannelOnly);
  }
}
