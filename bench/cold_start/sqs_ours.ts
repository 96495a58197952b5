/**
 * A serverless function for `cold_start.bench.ts`: publishes one message to SQS through the SDK.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { sqs } from "@bq/sqs";

const endpoint = `http://127.0.0.1:${process.argv[2]}`;
const credentials = { accessKeyId: "test", secretAccessKey: "test" };
const prefix = `${endpoint}/000000000000`;
const transport = sqs("sqs://us-east-1", { endpoint, prefix, credentials });
const bq = new BabelQueue(transport, { queue: "orders" });
await bq.publish("urn:babel:orders:created", { order_id: 1042 });
console.log("confirmed");
process.exit(0);
