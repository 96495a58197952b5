/**
 * Publishes to RabbitMQ: a single message, a delayed message and a batch.
 *
 * Run it with `deno run -A examples/rabbitmq_producer.ts [url] [queue]`, or with `bun` or `node`.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { rabbitmq } from "@bq/rabbitmq";

const [url = "amqp://localhost", queue = "orders"] = process.argv.slice(2);
// RabbitMQ has no built-in delay. With `delay: "queues"`, the reminder below waits in the queue
// `orders.delay.001000` until it is due.
const bq = new BabelQueue(rabbitmq({ url, delay: "queues" }), { queue });

const id = await bq.publish("urn:babel:orders:created", { order_id: 1042 });
console.log(`published ${id}`);

await bq.publish("urn:babel:orders:remind", { order_id: 1042 }, { delayMs: 1_000 });

const ids = await bq.publishMany([1, 2, 3].map((n) => ({
  message: "urn:babel:orders:created",
  data: { order_id: n },
})));
console.log(`published ${ids.length} more`);

await bq.close();
