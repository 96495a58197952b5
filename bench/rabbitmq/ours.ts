/**
 * The publisher and the worker of this library in the RabbitMQ bench.
 *
 * @module
 */

import { BabelQueue, type BabelQueueOptions } from "@bq/core";
import { rabbitmq } from "@bq/rabbitmq";
import amqp from "amqplib";
import { publishes, works } from "../support/broker_ours.ts";
import { worksBusily } from "../support/busy_work.ts";
import type { Way } from "./bare.ts";

async function withClient<T>(
  url: string,
  options: BabelQueueOptions,
  use: (bq: BabelQueue) => Promise<T>,
): Promise<T> {
  const queue = `bench-${crypto.randomUUID()}`;
  const bq = new BabelQueue(rabbitmq(url), { ...options, queue, onEvent: () => {} });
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

/** Publishes with so many unconfirmed at a time. */
export function publish(window: number): Way {
  return (url, count) => withClient(url, {}, (bq) => publishes(bq, count, window));
}

/** A worker with these options, and the defaults for the rest. */
export function work(options: Pick<BabelQueueOptions, "concurrency" | "prefetch">): Way {
  return (url, count) => withClient(url, options, (bq) => works(bq, count));
}

/** A worker whose handlers take time. */
export const busyWork: Way = (url, count) => withClient(url, {}, (bq) => worksBusily(bq, count));
