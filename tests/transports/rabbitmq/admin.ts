/**
 * Prepares and inspects RabbitMQ beside the transport, with bare amqplib.
 *
 * @module
 */

import amqp from "amqplib";
import type { Channel, ChannelModel, GetMessage } from "amqplib";
import { Buffer } from "node:buffer";
import { systemClock } from "@bq/core/codec";
import { delayQueuesOf } from "../../../transports/rabbitmq/publishing/delays.ts";
import { freshQueue } from "../../fixtures/queue_fixture.ts";

/** A connection, and a channel on it for calls that cannot close a channel. */
interface Line {
  readonly connection: ChannelModel;
  readonly channel: Channel;
  dead: boolean;
}

/** Options of an {@linkcode Admin}. */
export interface AdminOptions {
  /**
   * Keeps the queues that it made.
   *
   * @default {false}
   */
  readonly keep?: boolean;
}

/** One connection for inspections; it reconnects when it was lost. */
export class Admin {
  readonly #url: string;
  readonly #keep: boolean;
  readonly #made: Set<string> = new Set();
  #line: Promise<Line>;

  private constructor(url: string, { keep = false }: AdminOptions) {
    this.#url = url;
    this.#keep = keep;
    this.#line = this.#connect();
  }

  /** Connects. */
  static async open(url: string, options: AdminOptions = {}): Promise<Admin> {
    const admin = new Admin(url, options);
    await admin.#line;
    return admin;
  }

  /** Returns true when the broker has this version, or a newer one. */
  async isAtLeast(version: string): Promise<boolean> {
    const { serverProperties } = (await this.#open()).connection.connection;
    return serverProperties.version.localeCompare(version, "en", { numeric: true }) >= 0;
  }

  /** Opens a channel. */
  async channel(): Promise<Channel> {
    return await (await this.#open()).connection.createChannel();
  }

  async #connect(): Promise<Line> {
    const connection = await amqp.connect(this.#url, { noDelay: true });
    connection.on("error", () => {});
    const channel = await connection.createChannel();
    channel.on("error", () => {});
    const line: Line = { connection, channel, dead: false };
    channel.on("close", () => line.dead = true);
    return line;
  }

  async #open(): Promise<Line> {
    if ((await this.#line).dead) this.#line = this.#connect();
    return await this.#line;
  }

  /** A name of a queue that is deleted at the end, with its dead-letter queue and delay queues. */
  queue(): string {
    const queue = freshQueue();
    this.#made.add(queue);
    return queue;
  }

  /** Declares a queue. */
  async declare(queue: string, args: Record<string, unknown> = {}): Promise<void> {
    this.#made.add(queue);
    await (await this.#open()).channel.assertQueue(queue, { durable: true, arguments: args });
  }

  /** Deletes a queue. */
  async delete(queue: string): Promise<void> {
    await (await this.#open()).channel.deleteQueue(queue);
  }

  /** Publishes a body with any properties, and waits until the broker has it. */
  async put(queue: string, body: Uint8Array | string, properties: object = {}): Promise<void> {
    const channel = await (await this.#open()).connection.createConfirmChannel();
    channel.sendToQueue(queue, Buffer.from(body), properties);
    await channel.waitForConfirms();
    await channel.close();
  }

  /** Takes a message off a queue; fails when there is none. */
  async take(queue: string): Promise<GetMessage> {
    const message = await (await this.#open()).channel.get(queue, { noAck: true });
    if (message === false) throw new Error(`Cannot take a message from '${queue}': it is empty`);
    return message;
  }

  /**
   * Takes a message off a queue, and waits for one up to ten seconds: a publish without a confirmation is
   * on its way when it returns.
   */
  async next(queue: string): Promise<GetMessage> {
    const { channel } = await this.#open();
    for (let tries = 0; tries < 500; tries++) {
      const message = await channel.get(queue, { noAck: true });
      if (message !== false) return message;
      await systemClock.sleep(20);
    }
    throw new Error(`Cannot take a message from '${queue}': it is empty after ten seconds`);
  }

  /** Counts the ready messages of a queue; null when there is no such queue. */
  async count(queue: string): Promise<number | null> {
    const channel = await this.channel();
    let dead = false;
    channel.on("error", () => dead = true);
    try {
      const { messageCount } = await channel.checkQueue(queue);
      return messageCount;
    } catch (error) {
      if ((error as { code?: number }).code !== 404) throw error;
      return null;
    } finally {
      if (!dead) await channel.close();
    }
  }

  /** Returns true when the broker accepts this declaration of an existing queue. */
  async matches(queue: string, options: object): Promise<boolean> {
    const channel = await this.channel();
    let dead = false;
    channel.on("error", () => dead = true);
    try {
      await channel.assertQueue(queue, options);
      return true;
    } catch {
      return false;
    } finally {
      if (!dead) await channel.close();
    }
  }

  /** Deletes what was made, and disconnects. */
  async close(): Promise<void> {
    for (const queue of this.#keep ? [] : this.#made) {
      await this.delete(queue);
      await this.delete(`${queue}.dlq`);
      for (const name of delayQueuesOf(queue)) await this.delete(name);
    }
    await (await this.#open()).connection.close();
  }
}
