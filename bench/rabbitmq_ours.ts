/**
 * The publisher and the worker of this library in the RabbitMQ bench.
 *
 * @module
 */

import { BabelQueue, type BabelQueueOptions } from "@bq/core";
import { rabbitmq, type RabbitmqOptions } from "@bq/rabbitmq";
import amqp from "amqplib";
import { publishesMany, works } from "./broker_ours.ts";
import type { Way } from "./rabbitmq_bare.ts";

/** Messages of one call. */
const PAGE = 1_000;

async function withClient<T>(
  url: string,
  options: RabbitmqOptions & Pick<BabelQueueOptions, "concurrency">,
  use: (bq: BabelQueue) => Promise<T>,
): Promise<T> {
  const { concurrency = 1, ...transport } = options;
  const queue = `bench-${crypto.randomUUID()}`;
  const bq = new BabelQueue(rabbitmq({ url, ...transport }), {
    queue,
    concurrency,
    onEvent: () => {},
  });
  try {
    await bq.connect();
    return await use(bq);
  } finally {
    await bq.close();
    const connection = await amqp.connect(url, { noDelay: true });
    await (await connection.createChannel()).deleteQueue(queue);
    await connection.close();
  }
}

/** Publishes many at a time, so many of them unconfirmed. */
export function publishMany(window: number): Way {
  return (url, count) =>
    withClient(url, { maxUnconfirmed: window }, (bq) => publishesMany(bq, count, PAGE));
}

/** A worker with so many handlers; its window is as large. */
export function work(concurrency: number): Way {
  return (url, count) => withClient(url, { concurrency }, (bq) => works(bq, count));
}
