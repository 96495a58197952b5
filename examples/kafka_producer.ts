/**
 * Creates a queue's Kafka topics, then publishes a single message, a batch with a key and a delayed
 * message. Kafka cannot delay a record, so the record waits on a _tier_, a fixed-delay topic.
 *
 * Run it with `deno run -A examples/kafka_producer.ts [url] [queue]`, or with `bun` or `node`.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { createTopics, kafka } from "@bq/kafka";

const [url = "kafka://localhost:9092", queue = "orders"] = process.argv.slice(2);
const options = { url, retryTiersMs: [1_000, 5_000] };

await createTopics(options, [queue], { partitions: 3 });

const bq = new BabelQueue(kafka(options), { queue });
const id = await bq.publish("urn:babel:orders:created", { order_id: 1042 });
console.log(`published ${id}`);

// Messages with the same key stay in order.
const ids = await bq.publishMany([1, 2, 3].map((n) => ({
  message: "urn:babel:orders:created",
  data: { order_id: n },
  key: "customer-7",
})));
console.log(`published ${ids.length} more`);

// This message waits on the first tier. When it is due, the worker moves it to the queue's topic.
await bq.publish("urn:babel:orders:remind", { order_id: 1042 }, { delayMs: 1_000 });
await bq.close();
