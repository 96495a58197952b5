/**
 * The child process of `redrive.bench.ts`. It redrives `orders.dlq` at the Redis URL in its
 * argument, and prints its peak resident memory in bytes.
 *
 * @module
 */

import process from "node:process";
import { redrive } from "@bq/core/redrive";
import { redis } from "@bq/redis";

let peakBytes = 0;
await redrive(redis(process.argv[2]!), "orders.dlq", {
  onProgress({ redriven }) {
    if (redriven % 1_000 === 0) peakBytes = Math.max(peakBytes, process.memoryUsage.rss());
  },
});
console.log(String(peakBytes));
