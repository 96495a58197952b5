/**
 * Publishes to Azure Service Bus: a single message, a delayed message and a batch. The queue must
 * already exist.
 *
 * Run it with `deno run -A examples/service_bus_producer.ts '<connection string>' [queue]`.
 *
 * @module
 */

import process from "node:process";
import { serviceBus } from "@bq/azure-service-bus";
import { BabelQueue } from "@bq/core";

const [connectionString = "", queue = "orders"] = process.argv.slice(2);
const bq = new BabelQueue(serviceBus(connectionString), { queue });

await bq.publish("urn:babel:orders:created", { order_id: 1042 });
await bq.publish("urn:babel:orders:remind", { order_id: 1042 }, { delayMs: 1_000 });

// `key` becomes the partition key. With the transport option `sessions`, it is also the session id.
const orders = [{ order_id: 1 }, { order_id: 2 }, { order_id: 3 }];
await bq.publishMany(
  orders.map((data) => ({ message: "urn:babel:orders:created", data, key: "customer-7" })),
);
console.log(`published ${orders.length} more`);

await bq.close();
