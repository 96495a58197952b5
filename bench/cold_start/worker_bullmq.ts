/**
 * The baseline for `worker_ours.ts`: the same worker with BullMQ.
 *
 * @module
 */

import process from "node:process";
import { Worker } from "bullmq";

const connection = { host: "127.0.0.1", port: Number(process.argv[2]) };
const worker = new Worker("orders", () => {
  console.log("handled");
  if (process.argv[3] === "--exit") process.exit(0);
  return Promise.resolve();
}, { connection });
process.once("SIGTERM", () => void worker.close());
