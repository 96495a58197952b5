/**
 * One RabbitMQ channel for receiving, and its end.
 *
 * @module
 */

import { asError, type Clock } from "@bq/core/transport";
import type { RabbitChannel, RabbitMessage } from "../client.ts";
import { Settles } from "./settles.ts";

/** A message, and the channel that it came on. */
export interface Arrived {
  readonly message: RabbitMessage;
  readonly consumerChannel: ConsumerChannel;
  /** The time of its arrival, by `Clock.elapsed`. */
  readonly atMs: number;
}

/** Called when a channel has died. `alone` is true when its connection is still up. */
export type Died = (consumerChannel: ConsumerChannel, cause: Error, alone: boolean) => void;

/**
 * A message can only be settled on the channel that it came on. When the channel is dead, the broker has
 * requeued the message, and the same delivery tag on the next channel means another one.
 */
export class ConsumerChannel {
  readonly channel: RabbitChannel;
  readonly acks: Settles;
  readonly #clock: Clock;
  readonly #died: Died;
  readonly #dead: AbortController = new AbortController();

  /**
   * @param channel The channel, just opened.
   * @param trouble Says why the connection ended, for a channel that emits no error of its own.
   * @param died Called once, unless the channel was closed before.
   */
  constructor(channel: RabbitChannel, clock: Clock, trouble: () => Error, died: Died) {
    this.channel = channel;
    this.acks = new Settles(channel, clock, this.dead);
    this.#clock = clock;
    this.#died = died;
    let own: Error | undefined;
    channel.on("error", (error: Error) => void (own = asError(error)));
    channel.on("close", () => this.#end(own ?? trouble(), own !== undefined));
  }

  /** Aborted when nothing can be settled on it any more. */
  get dead(): AbortSignal {
    return this.#dead.signal;
  }

  /** Notes a message that came on it. */
  came(message: RabbitMessage): Arrived {
    this.acks.came(message);
    return { message, consumerChannel: this, atMs: this.#clock.elapsed() };
  }

  /** Acknowledges a message. It returns false when the channel is dead. */
  ack(message: RabbitMessage): boolean {
    this.acks.ack(message);
    this.acks.flush();
    return !this.dead.aborted;
  }

  /** Returns a message to its queue. It answers false when the broker has requeued it already. */
  async nack(message: RabbitMessage): Promise<boolean> {
    this.acks.nack(message);
    await this.acks.sent();
    return !this.dead.aborted;
  }

  /** Closes it because the broker does not serve it any more. */
  abandon(cause: Error): void {
    if (this.dead.aborted) return;
    this.#end(cause, true);
    void this.channel.close().catch(() => {});
  }

  /** Closes it. When this resolves, the broker has every settle, and has requeued the other messages. */
  async close(): Promise<void> {
    await this.acks.end();
    if (this.dead.aborted) return;
    this.#dead.abort();
    // The connection may be lost in this moment, which has the same effect.
    await this.channel.close().catch(() => {});
  }

  #end(cause: Error, alone: boolean): void {
    if (this.dead.aborted) return;
    this.#dead.abort();
    this.#died(this, cause, alone);
  }
}
