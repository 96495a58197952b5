/**
 * Publishes to Artemis: a single message, a delayed message and a batch.
 *
 * Run it with `deno run -A examples/artemis_producer.ts [url] [queue]`, or with `bun` or `node`.
 * To log in, use a URL such as `artemis://user:password@localhost:5672`.
 *
 * @module
 */

import process from "node:process";
import { artemis } from "@bq/artemis";
import { BabelQueue } from "@bq/core";

const [url = "artemis://localhost:5672", queue = "orders"] = process.argv.slice(2);
const bq = new BabelQueue(artemis(url), { queue });

const id = await bq.publish("urn:babel:orders:created", { order_id: 1042 });
console.log(`published ${id}`);

// The broker holds this message until it is due. Headers travel outside the body, and a JMS
// consumer sees them as message properties.
await bq.publish("urn:babel:orders:remind", { order_id: 1042 }, {
  delayMs: 1_000,
  headers: { tenant: "acme" },
});

const ids = await bq.publishMany([1, 2, 3].map((n) => ({
  message: "urn:babel:orders:created",
  data: { order_id: n },
})));
console.log(`published ${ids.length} more`);

await bq.close();
