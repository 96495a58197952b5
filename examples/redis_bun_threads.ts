/**
 * Consumes one Redis queue on several threads until SIGTERM or Ctrl-C. Each thread runs this whole
 * module, with its own connection and handlers.
 *
 * Run it with `bun examples/redis_bun_threads.ts [url] [queue] [threads]`. It also runs on Deno and
 * Node.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { runWorker } from "@bq/core/process";
import { redis } from "@bq/redis";

const [url = "redis://localhost:6379/0?laravel=1", queue = "orders", threadCount = "2"] = process
  .argv.slice(2);

const bq = new BabelQueue(redis(url), {
  queue,
  // Laravel's own jobs have no handler here, so put them back on the queue.
  onUnknownUrn: "release",
  unknownUrnReleaseDelayMs: 5_000,
});
bq.handle("urn:babel:orders:created", (order) => console.log(`order ${order.order_id}`));

await runWorker(bq, {
  concurrency: 10,
  threads: { module: import.meta.url, count: Number(threadCount) },
});
