/**
 * A baseline for both benchmarks in this directory: adds one job with BullMQ.
 *
 * @module
 */

import process from "node:process";
import { Queue } from "bullmq";

const connection = { host: "127.0.0.1", port: Number(process.argv[2]) };
await new Queue("orders", { connection }).add("created", { order_id: 1042 });
console.log("confirmed");
process.exit(0);
