/**
 * Consumes a Redis queue until SIGTERM or Ctrl-C, or until it has handled `messages` messages.
 *
 * Run it with `deno run -A examples/redis_worker.ts [url] [queue] [messages]`, or with `bun` or
 * `node`.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { shutdownSignal } from "@bq/core/process";
import { redis } from "@bq/redis";

const [url = "redis://localhost:6379/0?laravel=1", queue = "orders", messages = "Infinity"] =
  process.argv.slice(2);
const bq = new BabelQueue(redis(url), {
  queue,
  maxAttempts: 5,
  deadLetter: true,
  // Laravel's own jobs have no handler here, so put them back on the queue.
  onUnknownUrn: "release",
  unknownUrnReleaseDelayMs: 5_000,
  retry: { baseMs: 1_000, multiplier: 2, maxMs: 60_000 },
});

// This middleware counts successful handler runs, and stops the worker at the limit.
const limitReached = new AbortController();
let remaining = Number(messages);
bq.use(async (_, next) => {
  await next();
  if (--remaining <= 0) limitReached.abort();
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

const { stop, force, dispose } = shutdownSignal();
const signal = AbortSignal.any([stop, limitReached.signal]);
await bq.run({ concurrency: 50, signal, forceSignal: force });
await bq.close();
dispose();
console.log("stopped in order");
