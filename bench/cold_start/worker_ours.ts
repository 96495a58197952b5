/**
 * A worker for `installed.bench.ts`. It prints a line for each message, and runs until SIGTERM.
 * With `--exit` after the port, it exits in its first handler, so that only its start is timed.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { runWorker } from "@bq/core/process";
import { redis } from "@bq/redis";

const bq = new BabelQueue(redis(`redis://127.0.0.1:${process.argv[2]}`), { queue: "orders" });
bq.handle("urn:babel:orders:created", () => {
  console.log("handled");
  if (process.argv[3] === "--exit") process.exit(0);
});
await runWorker(bq);
