/**
 * A baseline for `cold_start.bench.ts`: publishes one message with ioredis alone.
 *
 * @module
 */

import process from "node:process";
import { Redis } from "ioredis";
import { bareMessage } from "../support/bare_message.ts";

const { text } = bareMessage("urn:babel:orders:created", { order_id: 1042 });
await new Redis(Number(process.argv[2]), "127.0.0.1").rpush("orders", text);
console.log("confirmed");
process.exit(0);
