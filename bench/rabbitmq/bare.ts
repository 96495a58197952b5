/**
 * The baseline for the RabbitMQ benchmark: plain amqplib, without this library.
 *
 * @module
 */

import amqp from "amqplib";
import type { ConfirmChannel } from "amqplib";
import { Buffer } from "node:buffer";
import { bareData, bareMessage } from "../support/bare_message.ts";
import { countdown, dataOf, perSecond, URN } from "../support/load.ts";

const PAYLOAD: object = dataOf(0);

/** Publishes or consumes `count` messages on a temporary queue. Returns messages per second. */
export type Bench = (url: string, count: number) => Promise<number>;

async function withTemporaryQueue<T>(
  url: string,
  use: (channel: ConfirmChannel, queue: string) => Promise<T>,
): Promise<T> {
  const connection = await amqp.connect(url, { noDelay: true });
  const channel = await connection.createConfirmChannel();
  const queue = `bench-${crypto.randomUUID()}`;
  await channel.assertQueue(queue, { durable: true });
  try {
    return await use(channel, queue);
  } finally {
    await channel.deleteQueue(queue);
    await connection.close();
  }
}

/** Builds a message with fresh ids, and the same body and properties that this library sends. */
function newMessage(): { readonly body: Buffer; readonly properties: object } {
  const { id, traceId, text } = bareMessage(URN, PAYLOAD);
  const properties = {
    type: URN,
    correlationId: traceId,
    messageId: id,
    appId: "babelqueue",
    contentType: "application/json",
    contentEncoding: "utf-8",
    persistent: true,
    mandatory: true,
    headers: { "x-attempts": 0, "x-schema-version": 1, "x-source-lang": "node" },
  };
  return { body: Buffer.from(text), properties };
}

/** Measures publishing with up to `maxInFlight` unconfirmed messages. */
export function barePublish(maxInFlight: number): Bench {
  return (url, count) =>
    withTemporaryQueue(url, async (channel, queue) => {
      const { done, tick } = countdown(count);
      let sent = 0;
      const publishNext = (): void => {
        if (sent === count) return;
        sent++;
        const { body, properties } = newMessage();
        channel.publish("", queue, body, properties, () => {
          tick();
          publishNext();
        });
      };
      const startMs = performance.now();
      for (let n = 0; n < maxInFlight; n++) publishNext();
      await done;
      return perSecond(count, performance.now() - startMs);
    });
}

async function fillQueue(channel: ConfirmChannel, queue: string, count: number): Promise<void> {
  for (let remaining = count; remaining > 0; remaining -= 1_000) {
    for (let n = Math.min(remaining, 1_000); n > 0; n--) {
      const { body, properties } = newMessage();
      channel.publish("", queue, body, properties);
    }
    await channel.waitForConfirms();
  }
}

/**
 * Measures `basic.consume` with amqplib's default, an unlimited prefetch. It parses and
 * acknowledges each message.
 */
export const bareConsume: Bench = (url, count) =>
  withTemporaryQueue(url, async (channel, queue) => {
    await fillQueue(channel, queue, count);
    const { done, tick } = countdown(count);
    const startMs = performance.now();
    await channel.consume(queue, (message) => {
      if (message === null) return;
      bareData(message.content.toString());
      channel.ack(message);
      tick();
    });
    await done;
    return perSecond(count, performance.now() - startMs);
  });
