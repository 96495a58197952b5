/**
 * Consumes a Pulsar queue until SIGTERM or Ctrl-C.
 * Messages with the same key run one at a time.
 *
 * Run it with `deno run --allow-net examples/pulsar_worker.ts [url] [queue]`, or with `bun` or
 * `node`.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { runWorker } from "@bq/core/process";
import { pulsar } from "@bq/pulsar";

const [url = "ws://localhost:8080", queue = "orders"] = process.argv.slice(2);
// A retry is published as a copy that the broker delays, so it survives if this process exits.
const bq = new BabelQueue(pulsar({ url, subscriptionType: "KeyShared" }), { queue });

bq.handle("urn:babel:orders:created", ({ order_id }, { attempt }) => {
  if (order_id === 1042 && attempt === 1) throw new Error("this one fails once, to show a retry");
  console.log(`order ${order_id}, attempt ${attempt}`);
});
bq.handle(
  "urn:babel:orders:remind",
  ({ order_id }) => console.log(`reminded of order ${order_id}`),
);

await runWorker(bq, { concurrency: 20 });
