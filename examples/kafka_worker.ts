/**
 * Consumes a Kafka queue until SIGTERM or Ctrl-C, or until it has handled `messages` messages.
 *
 * The first attempt of every third order fails. Its retry waits on a _tier_, a topic with a fixed
 * delay, and this worker moves it back to the queue's topic when it is due.
 *
 * Run it with `deno run -A examples/kafka_worker.ts [url] [queue] [messages]`, or with `bun` or
 * `node`.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { shutdownSignal } from "@bq/core/process";
import { kafka } from "@bq/kafka";

const [url = "kafka://localhost:9092", queue = "orders", messages = "Infinity"] = process.argv
  .slice(2);
const transport = kafka({ url, retryTiersMs: [1_000, 5_000] });
const bq = new BabelQueue(transport, { queue, maxAttempts: 5, deadLetter: true });

for (const { message } of await checkTopics()) console.log(`check: ${message}`);

const limitReached = new AbortController();
let remaining = Number(messages);
bq.handle("urn:babel:orders:created", (order, ctx) => {
  if (Number(order.order_id) % 3 === 0 && ctx.attempt === 1) throw new Error("try again");
  console.log(`order ${order.order_id}, attempt ${ctx.attempt}`);
  if (--remaining <= 0) limitReached.abort();
});
bq.handle("urn:babel:orders:remind", (order) => {
  console.log(`reminded of order ${order.order_id}`);
  if (--remaining <= 0) limitReached.abort();
});

const { stop, force, dispose } = shutdownSignal();
const signal = AbortSignal.any([stop, limitReached.signal]);
await bq.run({ concurrency: 3, signal, forceSignal: force });
await bq.close();
dispose();
console.log("stopped in order");

/** Connects, and returns any problems with the queue's topics. */
async function checkTopics() {
  await bq.connect();
  return await transport.check(queue);
}
