/**
 * Redrives `orders.dlq` on the Redis of its argument, and prints its peak resident memory in bytes.
 *
 * @module
 */

import process from "node:process";
import { redrive } from "@bq/core/redrive";
import { redis } from "@bq/redis";

let peak = 0;
await redrive(redis(process.argv[2]!), "orders.dlq", {
  onProgress({ redriven }) {
    if (redriven % 1_000 === 0) peak = Math.max(peak, process.memoryUsage.rss());
  },
});
console.log(String(peak));
