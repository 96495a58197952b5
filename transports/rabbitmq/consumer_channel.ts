/**
 * One RabbitMQ consumer channel, with its deliveries and their settlements.
 *
 * @module
 */

import { asError, type SubscribeOptions, type TransportContext } from "@bq/core/transport";
import type { Queues } from "./admin.ts";
import type { RabbitChannel, RabbitMessage } from "./client.ts";
import type { BrokerConnection } from "./connection.ts";

/** Called when a channel died, with the cause; `alone` when its connection is still up. */
export type Died = (consumerChannel: ConsumerChannel, cause: Error, alone: boolean) => void;

/**
 * One channel for receiving. A message can only be settled on the channel that it came on: when the channel
 * is dead, the broker has requeued the message, and a settle would hit another one.
 */
export class ConsumerChannel {
  readonly channel: RabbitChannel;
  readonly #died: Died;
  readonly #acks: Acks;
  readonly #ended: AbortController = new AbortController();
  #error: Error | undefined;
  #dead = false;

  /**
   * @param channel The channel, just opened.
   * @param trouble Why its connection ended, for a channel that emits no error of its own.
   * @param died Called once, unless the channel was closed before.
   */
  constructor(channel: RabbitChannel, trouble: () => Error, died: Died) {
    this.channel = channel;
    this.#died = died;
    this.#acks = new Acks((message, upTo) => this.#try(() => channel.ack(message, upTo)));
    channel.on("error", (error: Error) => void (this.#error = asError(error)));
    channel.on("close", () => this.#end(this.#error ?? trouble(), this.#error !== undefined));
  }

  /** True when nothing can be settled on it any more. */
  get dead(): boolean {
    return this.#dead;
  }

  /** Aborted when nothing that came on it needs to be settled any more. */
  get ended(): AbortSignal {
    return this.#ended.signal;
  }

  /** Notes a message that came on it. */
  came(message: RabbitMessage): void {
    this.#acks.came(message);
  }

  /** Ends the waits for settles on it. */
  giveUp(): void {
    this.#ended.abort();
  }

  /** Acknowledges a message at once; false when the channel is dead. */
  ack(message: RabbitMessage): boolean {
    this.#acks.settled(message);
    return this.#try(() => this.channel.ack(message, false));
  }

  /** Keeps an acknowledgement for `flushAcks`; false when the channel is dead. */
  collectAck(message: RabbitMessage): boolean {
    if (this.#dead) return false;
    this.#acks.add(message);
    return true;
  }

  /** Sends the collected acknowledgements. */
  flushAcks(): void {
    this.#acks.flush();
  }

  /** Returns a message to its queue; false when the broker has requeued it already. */
  giveBack(message: RabbitMessage): boolean {
    this.#acks.settled(message);
    return this.#try(() => this.channel.nack(message, false, true));
  }

  /** Closes it because the broker does not serve it any more. */
  abandon(cause: Error): void {
    if (this.#dead) return;
    this.#end(cause, true);
    void this.channel.close().catch(() => {});
  }

  /** Closes it. When this resolves, the broker has every settle, and has requeued the other messages. */
  async close(): Promise<void> {
    if (this.#dead) return;
    this.#dead = true;
    // The connection may be lost in this moment, which has the same effect.
    await this.channel.close().catch(() => {});
  }

  #try(use: () => void): boolean {
    if (this.#dead) return false;
    try {
      use();
      return true;
    } catch {
      // Closed, and its event is on the way.
      return false;
    }
  }

  #end(cause: Error, alone: boolean): void {
    if (this.#dead) return;
    this.#dead = true;
    this.#ended.abort();
    this.#died(this, cause, alone);
  }
}

/** Queue and connection of a consumer channel. */
export interface ConsumerChannelPlace {
  readonly broker: BrokerConnection;
  readonly queues: Queues;
  readonly queue: string;
}

/**
 * Opens a channel on a queue, and prepares the queue.
 *
 * @throws the error of the client or the broker, or the reason why there is no connection.
 */
export async function openConsumerChannel(
  { broker, queues, queue }: ConsumerChannelPlace,
  died: Died,
): Promise<ConsumerChannel> {
  const { connection } = broker;
  if (connection === undefined) throw broker.trouble;
  await queues.prepare({ queue });
  return new ConsumerChannel(await connection.createChannel(), () => broker.trouble, died);
}

/** Sends an acknowledgement; with `upTo` one of everything before it too. */
type SendAck = (message: RabbitMessage, upTo: boolean) => void;

/**
 * Acknowledgements of one channel. Those of one batch go out together; where nothing before them is left
 * to be settled, in a single frame.
 */
class Acks {
  readonly #send: SendAck;
  /** Delivery tags that came and are not settled, in their order. */
  readonly #open: Set<number> = new Set();
  #pending: RabbitMessage[] = [];

  /** @param send Sends one. */
  constructor(send: SendAck) {
    this.#send = send;
  }

  /** Notes a message that came on the channel. */
  came({ fields }: RabbitMessage): void {
    this.#open.add(fields.deliveryTag);
  }

  /** Notes a message that was settled in another way. */
  settled({ fields }: RabbitMessage): void {
    this.#open.delete(fields.deliveryTag);
  }

  /** Collects an acknowledgement. */
  add(message: RabbitMessage): void {
    this.#open.delete(message.fields.deliveryTag);
    this.#pending.push(message);
  }

  /** Sends the collected acknowledgements. */
  flush(): void {
    const pending = this.#pending;
    this.#pending = [];
    const [firstOpen = Infinity] = this.#open;
    let last: RabbitMessage | undefined;
    let joined = 0;
    for (const message of pending) {
      const { deliveryTag } = message.fields;
      if (deliveryTag > firstOpen) {
        this.#send(message, false);
        continue;
      }
      joined++;
      if (last === undefined || deliveryTag > last.fields.deliveryTag) last = message;
    }
    if (last !== undefined) this.#send(last, joined > 1);
  }
}

/** A message, and the channel that it came on. */
export interface Arrived {
  readonly message: RabbitMessage;
  readonly consumerChannel: ConsumerChannel;
}

/** The source of messages of a subscription: a pushed window, or single fetches. */
export interface Source {
  /** Resolves when messages can arrive. */
  open(): Promise<void>;
  /** Receives up to `max` messages and waits up to `waitMs` for the first; rejects while the channel cannot be opened. */
  receive(max: number, waitMs: number): Promise<readonly Arrived[]>;
  /** Messages that arrived and were not yet received. */
  readonly buffered: number;
  /** Stops receiving. Messages that were not received are returned to the queue, late ones as well. */
  end(): void;
  /** Resolves when receiving has stopped and no further message can arrive; never rejects. */
  quiet(): Promise<void>;
  /** Closes the channel; the broker requeues unsettled messages. */
  close(): Promise<void>;
}

/** True by the name of a queue that counts deliveries; a queue that is not known yet is absent. */
export type KnownQueues = Map<string, boolean>;

/** Options of a {@linkcode Source}. */
export interface SourceSetup extends ConsumerChannelPlace {
  /** Clock and events. */
  readonly context: TransportContext;
  /** Options of `subscribe`. */
  readonly options: SubscribeOptions;
  /** Wait after an empty fetch, in milliseconds. */
  readonly pollIntervalMs: number;
  /** Queues that count deliveries, as far as it is known. */
  readonly known: KnownQueues;
  /** Counts unsettled messages of the worker, those that it is settling included. */
  unsettled(): number;
  /** Returns a message that the worker never received; close() waits for it. */
  giveBack(arrived: Arrived): void;
}
