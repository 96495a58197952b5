/**
 * One RabbitMQ channel for receiving, and the acknowledgements on it.
 *
 * @module
 */

import { asError } from "@bq/core/transport";
import type { RabbitChannel, RabbitMessage } from "./client.ts";

/** A message, and the channel that it came on. */
export interface Arrived {
  readonly message: RabbitMessage;
  readonly consumerChannel: ConsumerChannel;
}

/** Called when a channel has died. `alone` is true when its connection is still up. */
export type Died = (consumerChannel: ConsumerChannel, cause: Error, alone: boolean) => void;

/**
 * A message can only be settled on the channel that it came on. When the channel is dead, the broker has
 * requeued the message, and the same delivery tag on the next channel means another one.
 */
export class ConsumerChannel {
  readonly channel: RabbitChannel;
  readonly #died: Died;
  readonly #dead: AbortController = new AbortController();
  /** The delivery tags that are not settled, in their order. */
  readonly #open: Set<number> = new Set();
  #collected: RabbitMessage[] = [];

  /**
   * @param channel The channel, just opened.
   * @param trouble Says why the connection ended, for a channel that emits no error of its own.
   * @param died Called once, unless the channel was closed before.
   */
  constructor(channel: RabbitChannel, trouble: () => Error, died: Died) {
    this.channel = channel;
    this.#died = died;
    let own: Error | undefined;
    channel.on("error", (error: Error) => void (own = asError(error)));
    channel.on("close", () => this.#end(own ?? trouble(), own !== undefined));
  }

  /** Aborted when nothing can be settled on it any more. */
  get dead(): AbortSignal {
    return this.#dead.signal;
  }

  /** Number of messages that came on it and are not settled. */
  get unsettled(): number {
    return this.#open.size;
  }

  /** Notes a message that came on it. */
  came(message: RabbitMessage): Arrived {
    this.#open.add(message.fields.deliveryTag);
    return { message, consumerChannel: this };
  }

  /** Acknowledges a message at once. It returns false when the channel is dead. */
  ack(message: RabbitMessage): boolean {
    this.#open.delete(message.fields.deliveryTag);
    return this.#try(() => this.channel.ack(message, false));
  }

  /** Keeps an acknowledgement for `flushAcks`. */
  collectAck(message: RabbitMessage): void {
    this.#open.delete(message.fields.deliveryTag);
    this.#collected.push(message);
  }

  /** Sends the collected acknowledgements. Those with no unsettled message before them share one frame. */
  flushAcks(): void {
    const collected = this.#collected;
    this.#collected = [];
    const [firstOpen = Infinity] = this.#open;
    let last: RabbitMessage | undefined;
    let joined = 0;
    for (const message of collected) {
      const { deliveryTag } = message.fields;
      if (deliveryTag > firstOpen) {
        this.ack(message);
        continue;
      }
      joined++;
      if (last === undefined || deliveryTag > last.fields.deliveryTag) last = message;
    }
    if (last !== undefined) this.#try(() => this.channel.ack(last, joined > 1));
  }

  /** Returns a message to its queue. It returns false when the broker has requeued it already. */
  nack(message: RabbitMessage): boolean {
    this.#open.delete(message.fields.deliveryTag);
    return this.#try(() => this.channel.nack(message, false, true));
  }

  /** Closes it because the broker does not serve it any more. */
  abandon(cause: Error): void {
    if (this.dead.aborted) return;
    this.#end(cause, true);
    void this.channel.close().catch(() => {});
  }

  /** Closes it. When this resolves, the broker has every settle, and has requeued the other messages. */
  async close(): Promise<void> {
    if (this.dead.aborted) return;
    this.#dead.abort();
    // The connection may be lost in this moment, which has the same effect.
    await this.channel.close().catch(() => {});
  }

  #try(use: () => void): boolean {
    if (this.dead.aborted) return false;
    try {
      use();
      return true;
    } catch {
      // The channel is closed, and its event is on the way.
      return false;
    }
  }

  #end(cause: Error, alone: boolean): void {
    if (this.dead.aborted) return;
    this.#dead.abort();
    this.#died(this, cause, alone);
  }
}
