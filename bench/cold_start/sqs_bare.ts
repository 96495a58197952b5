/**
 * A baseline for `cold_start.bench.ts`: publishes one message with the AWS SDK alone.
 *
 * @module
 */

import process from "node:process";
import { SendMessageCommand, SQSClient } from "@aws-sdk/client-sqs";
import { bareMessage } from "../support/bare_message.ts";

const endpoint = `http://127.0.0.1:${process.argv[2]}`;
const credentials = { accessKeyId: "test", secretAccessKey: "test" };
const { text } = bareMessage("urn:babel:orders:created", { order_id: 1042 });
await new SQSClient({ endpoint, region: "us-east-1", credentials }).send(
  new SendMessageCommand({ QueueUrl: `${endpoint}/000000000000/orders`, MessageBody: text }),
);
console.log("confirmed");
process.exit(0);
