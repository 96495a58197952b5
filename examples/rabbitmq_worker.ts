/**
 * Consumes a RabbitMQ queue until SIGTERM or Ctrl-C.
 *
 * Run it with `deno run -A examples/rabbitmq_worker.ts [url] [queue]`, or with `bun` or `node`.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { runWorker } from "@bq/core/process";
import { rabbitmq } from "@bq/rabbitmq";

const [url = "amqp://localhost", queue = "orders"] = process.argv.slice(2);
// Retries wait in delay queues on the broker, so none is lost if the worker stops.
const bq = new BabelQueue(rabbitmq(url), {
  queue,
  maxAttempts: 5,
});

let failures = 0;
bq.handle("urn:babel:orders:created", (order, ctx) => {
  if (failures++ === 0) throw new Error("the first one fails, to show a retry");
  console.log(`order ${order.order_id}, attempt ${ctx.attempt}`);
});
bq.handle("urn:babel:orders:remind", (order) => {
  console.log(`reminded of order ${order.order_id}`);
});

await runWorker(bq, { concurrency: 100 });
