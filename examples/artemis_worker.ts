/**
 * Consumes an Artemis queue until SIGTERM or Ctrl-C, or until it has handled `messages` messages.
 *
 * Run it with `deno run -A examples/artemis_worker.ts [url] [queue] [messages]`, or with `bun` or
 * `node`. To log in, use a URL such as `artemis://user:password@localhost:5672`.
 *
 * @module
 */

import process from "node:process";
import { artemis } from "@bq/artemis";
import { BabelQueue } from "@bq/core";
import { shutdownSignal } from "@bq/core/process";

const [url = "artemis://localhost:5672", queue = "orders", messages = "Infinity"] = process.argv
  .slice(2);
const bq = new BabelQueue(artemis(url), {
  queue,
  // Keep this below the broker's `max-delivery-attempts`, which is 10 by default.
  maxAttempts: 5,
  deadLetter: true,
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
bq.handle("urn:babel:orders:remind", (order, ctx) => {
  console.log(`reminded ${ctx.headers.tenant} of order ${order.order_id}`);
});

const { stop, force, dispose } = shutdownSignal();
const signal = AbortSignal.any([stop, limitReached.signal]);
await bq.run({ concurrency: 50, signal, forceSignal: force });
await bq.close();
dispose();
console.log("stopped in order");
