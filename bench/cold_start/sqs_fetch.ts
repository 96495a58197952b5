/**
 * A serverless function for `cold_start.bench.ts`: publishes one message to SQS without the SDK.
 *
 * @module
 */

import process from "node:process";
import { publishOnce } from "@bq/core/edge";
import { sqsFetch } from "@bq/sqs/fetch";

const endpoint = `http://127.0.0.1:${process.argv[2]}`;
const credentials = { accessKeyId: "test", secretAccessKey: "test" };
const prefix = `${endpoint}/000000000000`;
const transport = sqsFetch({ url: "sqs://us-east-1", endpoint, prefix, credentials });
await publishOnce(transport, "urn:babel:orders:created", { order_id: 1042 }, { queue: "orders" });
console.log("confirmed");
process.exit(0);
