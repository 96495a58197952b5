/**
 * Consumes a Redis queue until SIGTERM or Ctrl-C.
 *
 * Run it with `deno run -A examples/redis_worker.ts [url] [queue]`, or with `bun` or `node`.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { runWorker } from "@bq/core/process";
import { redis } from "@bq/redis";

const [url = "redis://localhost:6379/0?laravel=1", queue = "orders"] = process.argv.slice(2);
const bq = new BabelQueue(redis(url), {
  queue,
  maxAttempts: 5,
  // Laravel's own jobs have no handler here, so put them back on the queue.
  onUnknownUrn: "release",
  unknownUrnReleaseDelayMs: 5_000,
});

bq.handle("urn:babel:orders:created", (order, ctx) => {
  console.log(`order ${order.order_id}, attempt ${ctx.attempt}`);
});
// This handler's timeout is longer than the message's lease (90 s by default). The worker extends
// the lease while the handler runs, so that no other worker receives the message.
bq.handle("urn:babel:orders:remind", async (order) => {
  await new Promise((resolve) => setTimeout(resolve, 100));
  console.log(`reminded of order ${order.order_id}`);
}, { timeoutMs: 600_000 });

await runWorker(bq, { concurrency: 50 });
