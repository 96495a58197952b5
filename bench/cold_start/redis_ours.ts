/**
 * A serverless function for both benchmarks in this directory: publishes one message to Redis.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { redis } from "@bq/redis";

const bq = new BabelQueue(redis(`redis://127.0.0.1:${process.argv[2]}`), { queue: "orders" });
await bq.publish("urn:babel:orders:created", { order_id: 1042 });
console.log("confirmed");
process.exit(0);
