/**
 * The worker that `redis_bun_threads.ts` starts on each thread. It is an ordinary program, so you
 * can also run it by itself.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { shutdownSignal } from "@bq/core/process";
import { redis } from "@bq/redis";

const [url = "redis://localhost:6379/0?laravel=1", queue = "orders"] = process.argv.slice(2);

const bq = new BabelQueue(redis(url), {
  queue,
  deadLetter: true,
  // Laravel's own jobs have no handler here, so put them back on the queue.
  onUnknownUrn: "release",
  unknownUrnReleaseDelayMs: 5_000,
});
bq.handle("urn:babel:orders:created", (order) => console.log(`order ${order.order_id}`));

const { stop, force, dispose } = shutdownSignal();
await bq.run({ concurrency: 10, signal: stop, forceSignal: force });
await bq.close();
dispose();
