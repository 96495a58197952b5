/**
 * A serverless function for `cold_start.bench.ts`: publishes one message to Redis without a client.
 *
 * @module
 */

import process from "node:process";
import { publishOnce } from "@bq/core/edge";
import { redis } from "@bq/redis";

const transport = redis(`redis://127.0.0.1:${process.argv[2]}`);
await publishOnce(transport, "urn:babel:orders:created", { order_id: 1042 }, { queue: "orders" });
console.log("confirmed");
process.exit(0);
