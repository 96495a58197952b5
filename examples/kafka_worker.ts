/**
 * Consumes a Kafka queue until SIGTERM or Ctrl-C.
 *
 * The first attempt of every third order fails. Its retry waits on a _tier_, a topic with a fixed
 * delay, and this worker moves it back to the queue's topic when it is due.
 *
 * Run it with `deno run -A examples/kafka_worker.ts [url] [queue]`, or with `bun` or `node`.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { runWorker } from "@bq/core/process";
import { kafka } from "@bq/kafka";

const [url = "kafka://localhost:9092", queue = "orders"] = process.argv.slice(2);
// These short tiers show a retry quickly. In a real service, use `DEFAULT_RETRY_TIERS_MS`.
const transport = kafka({ url, retryTiersMs: [1_000, 5_000] });
const bq = new BabelQueue(transport, { queue, maxAttempts: 5 });

for (const { message } of await checkTopics()) console.log(`check: ${message}`);

bq.handle("urn:babel:orders:created", (order, ctx) => {
  if (Number(order.order_id) % 3 === 0 && ctx.attempt === 1) throw new Error("try again");
  console.log(`order ${order.order_id}, attempt ${ctx.attempt}`);
});
bq.handle("urn:babel:orders:remind", (order) => {
  console.log(`reminded of order ${order.order_id}`);
});

await runWorker(bq, { concurrency: 3 });

/** Connects, and returns any problems with the queue's topics. */
async function checkTopics() {
  await bq.connect();
  return await transport.check(queue);
}
