/**
 * Consumes a RabbitMQ queue until SIGTERM or Ctrl-C, or until it has handled `messages` messages.
 *
 * Run it with `deno run -A examples/rabbitmq_worker.ts [url] [queue] [messages]`, or with `bun` or
 * `node`.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { shutdownSignal } from "@bq/core/process";
import { rabbitmq } from "@bq/rabbitmq";

const [url = "amqp://localhost", queue = "orders", messages = "Infinity"] = process.argv.slice(2);
const bq = new BabelQueue(rabbitmq(url), {
  queue,
  maxAttempts: 5,
  deadLetter: true,
  // Retries wait in delay queues on the broker, so none is lost if the worker stops. Those queues
  // have fixed delays, so the backoff is rounded up to 1, 2, 5, 10 … seconds.
  retry: { baseMs: 1_000, multiplier: 2, maxMs: 60_000 },
});

// This middleware counts successful handler runs, and stops the worker at the limit.
const limitReached = new AbortController();
let remaining = Number(messages);
bq.use(async (_, next) => {
  await next();
  if (--remaining <= 0) limitReached.abort();
});

let failures = 0;
bq.handle("urn:babel:orders:created", (order, ctx) => {
  if (failures++ === 0) throw new Error("the first one fails, to show a retry");
  console.log(`order ${order.order_id}, attempt ${ctx.attempt}`);
});
bq.handle("urn:babel:orders:remind", (order) => {
  console.log(`reminded of order ${order.order_id}`);
});

const { stop, force, dispose } = shutdownSignal();
const signal = AbortSignal.any([stop, limitReached.signal]);
await bq.run({ concurrency: 100, signal, forceSignal: force });
await bq.close();
dispose();
console.log("stopped in order");
