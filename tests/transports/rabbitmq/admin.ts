/**
 * Prepares and inspects RabbitMQ queues with plain amqplib, independently of the transport.
 *
 * @module
 */

import amqp from "amqplib";
import type { Channel, ChannelModel, GetMessage } from "amqplib";
import { Buffer } from "node:buffer";
import { systemClock } from "@bq/core/codec";
import { delayQueuesOf } from "../../../transports/rabbitmq/publishing/delays.ts";
import { freshQueue } from "../../fixtures/queue_fixture.ts";

/** A connection and its shared channel. Calls that may close a channel open their own. */
interface AdminConnection {
  readonly connection: ChannelModel;
  readonly channel: Channel;
  isChannelClosed: boolean;
}

/** Options of an {@linkcode Admin}. */
export interface AdminOptions {
  /**
   * If true, `close()` does not delete the queues from `queue()` and `declare()`.
   *
   * @default {false}
   */
  readonly keep?: boolean;
}

/** A test's own connection to the broker. After a loss, the next call reconnects. */
export class Admin {
  readonly #url: string;
  readonly #keep: boolean;
  readonly #createdQueues: Set<string> = new Set();
  #current: Promise<AdminConnection>;

  private constructor(url: string, { keep = false }: AdminOptions) {
    this.#url = url;
    this.#keep = keep;
    this.#current = this.#connect();
  }

  /** Connects. */
  static async open(url: string, options: AdminOptions = {}): Promise<Admin> {
    const admin = new Admin(url, options);
    await admin.#current;
    return admin;
  }

  /** Returns true when the broker has this version, or a newer one. */
  async isAtLeast(version: string): Promise<boolean> {
    const { serverProperties } = (await this.#ensureConnected()).connection.connection;
    return serverProperties.version.localeCompare(version, "en", { numeric: true }) >= 0;
  }

  /** Opens a channel. */
  async channel(): Promise<Channel> {
    return await (await this.#ensureConnected()).connection.createChannel();
  }

  async #connect(): Promise<AdminConnection> {
    const connection = await amqp.connect(this.#url, { noDelay: true });
    connection.on("error", () => {});
    const channel = await connection.createChannel();
    channel.on("error", () => {});
    const opened: AdminConnection = { connection, channel, isChannelClosed: false };
    channel.on("close", () => opened.isChannelClosed = true);
    return opened;
  }

  async #ensureConnected(): Promise<AdminConnection> {
    if ((await this.#current).isChannelClosed) this.#current = this.#connect();
    return await this.#current;
  }

  /** Returns a new queue name. `close()` deletes it with its dead-letter and delay queues. */
  queue(): string {
    const queue = freshQueue();
    this.#createdQueues.add(queue);
    return queue;
  }

  /** Declares a queue. */
  async declare(queue: string, args: Record<string, unknown> = {}): Promise<void> {
    this.#createdQueues.add(queue);
    await (await this.#ensureConnected()).channel.assertQueue(queue, {
      durable: true,
      arguments: args,
    });
  }

  /** Deletes a queue. */
  async delete(queue: string): Promise<void> {
    await (await this.#ensureConnected()).channel.deleteQueue(queue);
  }

  /** Publishes a body with any properties, and waits until the broker has it. */
  async put(queue: string, body: Uint8Array | string, properties: object = {}): Promise<void> {
    const channel = await (await this.#ensureConnected()).connection.createConfirmChannel();
    channel.sendToQueue(queue, Buffer.from(body), properties);
    await channel.waitForConfirms();
    await channel.close();
  }

  /** Removes and returns a queue's next message. Throws if the queue is empty. */
  async take(queue: string): Promise<GetMessage> {
    const message = await (await this.#ensureConnected()).channel.get(queue, { noAck: true });
    if (message === false) throw new Error(`Cannot take a message from '${queue}': it is empty`);
    return message;
  }

  /**
   * Like `take`, but waits up to ten seconds for a message. Use it after an unconfirmed publish,
   * which may return before its message reaches the queue.
   */
  async next(queue: string): Promise<GetMessage> {
    const { channel } = await this.#ensureConnected();
    for (let tries = 0; tries < 500; tries++) {
      const message = await channel.get(queue, { noAck: true });
      if (message !== false) return message;
      await systemClock.sleep(20);
    }
    throw new Error(`Cannot take a message from '${queue}': it is empty after ten seconds`);
  }

  /** Counts a queue's ready messages. Returns null if the queue does not exist. */
  async count(queue: string): Promise<number | null> {
    const channel = await this.channel();
    let isChannelClosed = false;
    channel.on("error", () => isChannelClosed = true);
    try {
      const { messageCount } = await channel.checkQueue(queue);
      return messageCount;
    } catch (error) {
      if ((error as { code?: number }).code !== 404) throw error;
      return null;
    } finally {
      if (!isChannelClosed) await channel.close();
    }
  }

  /** Returns true when the broker accepts this declaration of an existing queue. */
  async matches(queue: string, options: object): Promise<boolean> {
    const channel = await this.channel();
    let isChannelClosed = false;
    channel.on("error", () => isChannelClosed = true);
    try {
      await channel.assertQueue(queue, options);
      return true;
    } catch {
      return false;
    } finally {
      if (!isChannelClosed) await channel.close();
    }
  }

  /** Deletes the test's queues unless `keep` is set, and disconnects. */
  async close(): Promise<void> {
    for (const queue of this.#keep ? [] : this.#createdQueues) {
      await this.delete(queue);
      await this.delete(`${queue}.dlq`);
      for (const name of delayQueuesOf(queue)) await this.delete(name);
    }
    await (await this.#ensureConnected()).connection.close();
  }
}
