/**
 * This library's side of the RabbitMQ benchmark: its publisher and its worker.
 *
 * @module
 */

import { BabelQueue, type BabelQueueOptions } from "@bq/core";
import { rabbitmq } from "@bq/rabbitmq";
import amqp from "amqplib";
import { publishes, works } from "../support/broker_ours.ts";
import { worksBusily } from "../support/busy_work.ts";
import type { Bench } from "./bare.ts";

/** Runs `use` with a connected client on a temporary queue, and then deletes the queue. */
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

/** Measures publishing with up to `maxInFlight` unconfirmed messages. */
export function ourPublish(maxInFlight: number): Bench {
  return (url, count) => withClient(url, {}, (bq) => publishes(bq, count, maxInFlight));
}

/** Measures a worker with empty handlers. All other options keep their defaults. */
export function ourWorker(options: Pick<BabelQueueOptions, "concurrency" | "prefetch">): Bench {
  return (url, count) => withClient(url, options, (bq) => works(bq, count));
}

/** Measures a worker whose handlers sleep (see `busy_work.ts`). */
export const ourBusyWorker: Bench = (url, count) =>
  withClient(url, {}, (bq) => worksBusily(bq, count));
