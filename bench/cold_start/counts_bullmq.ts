/**
 * The baseline for `bq stats` in `installed.bench.ts`: prints a BullMQ queue's counts.
 *
 * @module
 */

import process from "node:process";
import { Queue } from "bullmq";

const connection = { host: "127.0.0.1", port: Number(process.argv[2]) };
console.log(await new Queue("orders", { connection }).getJobCounts());
process.exit(0);
