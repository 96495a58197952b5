/**
 * Publishes to Pulsar: orders with a key, and a reminder that the broker delays.
 *
 * Run it with `deno run --allow-net examples/pulsar_producer.ts [url] [queue]`, or with `bun` or
 * `node`.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { pulsar } from "@bq/pulsar";

const [url = "ws://localhost:8080", queue = "orders"] = process.argv.slice(2);
const bq = new BabelQueue(pulsar(url), { queue });
const message = "urn:babel:orders:created";

// A `KeyShared` subscription delivers all messages with the same key to the same worker.
console.log(`published ${await bq.publish(message, { order_id: 1042 }, { key: "customer-7" })}`);
await bq.publish("urn:babel:orders:remind", { order_id: 1042 }, { delayMs: 1_000 });

const orders = [1, 2, 3].map((n) => ({ message, data: { order_id: n }, key: `customer-${n}` }));
console.log(`published ${(await bq.publishMany(orders)).length} more`);

await bq.close();
