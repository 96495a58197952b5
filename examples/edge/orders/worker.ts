/**
 * An ordinary worker that runs the packing jobs that `edge.ts` starts. It connects to the same
 * Redis, but over TCP.
 *
 * To run it by itself, use `bun examples/edge/orders/worker.ts redis://localhost:6379`.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { runWorker } from "@bq/core/process";
import { redis } from "@bq/redis";
import { type Order, PACK, QUEUE } from "./order.ts";

const bq = new BabelQueue(redis(process.argv[2] ?? "redis://localhost:6379"), {
  queue: QUEUE,
  companion: true,
});

new Jobs(bq).handle<Order>(PACK, async ({ quantity }, ctx) => {
  for (let packed = 1; packed <= quantity; packed++) {
    await new Promise((resolve) => setTimeout(resolve, 300)); // Simulates packing one lamp.
    ctx.signal.throwIfAborted();
    await ctx.progress({ percent: Math.round(100 * packed / quantity) });
  }
  return `${quantity} packed`;
});

await runWorker(bq, { concurrency: 5 });
