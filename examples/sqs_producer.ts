/**
 * Creates a queue on a local ElasticMQ, an SQS-compatible server, and publishes to it. To use AWS
 * instead, omit `credentials` and `endpoint`.
 *
 * Run it with `deno run -A examples/sqs_producer.ts [endpoint] [queue]`, or with `bun` or `node`.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { sqs } from "@bq/sqs";

const [endpoint = "http://localhost:9324", queue = "orders"] = process.argv.slice(2);
const credentials = { accessKeyId: "local", secretAccessKey: "local" };
const transport = sqs({ url: "sqs://us-east-1", endpoint, credentials });
const bq = new BabelQueue(transport, { queue });

await bq.connect();
// For development, create the queue and `<queue>-dlq`, linked by a `RedrivePolicy`.
await transport.createQueues([queue]);

console.log(`published ${await bq.publish("urn:babel:orders:created", { order_id: 1042 })}`);

// SQS supports delays in whole seconds, up to 15 minutes.
await bq.publish("urn:babel:orders:remind", { order_id: 1042 }, { delayMs: 1_000 });

// A batch is sent with up to ten messages per request.
const orders = [{ order_id: 1 }, { order_id: 2 }, { order_id: 3 }];
const ids = await bq.publishMany(
  orders.map((data) => ({ message: "urn:babel:orders:created", data })),
);
console.log(`published ${ids.length} more`);

await bq.close();
