/**
 * Consumes an Artemis queue until SIGTERM or Ctrl-C.
 *
 * Run it with `deno run -A examples/artemis_worker.ts [url] [queue]`, or with `bun` or `node`.
 * To log in, use a URL such as `artemis://user:password@localhost:5672`.
 *
 * @module
 */

import process from "node:process";
import { artemis } from "@bq/artemis";
import { BabelQueue } from "@bq/core";
import { runWorker } from "@bq/core/process";

const [url = "artemis://localhost:5672", queue = "orders"] = process.argv.slice(2);
const bq = new BabelQueue(artemis(url), {
  queue,
  // Keep this below the broker's `max-delivery-attempts`, which is 10 by default.
  maxAttempts: 5,
});

bq.handle("urn:babel:orders:created", (order, ctx) => {
  console.log(`order ${order.order_id}, attempt ${ctx.attempt}`);
});
bq.handle("urn:babel:orders:remind", (order, ctx) => {
  console.log(`reminded ${ctx.headers.tenant} of order ${order.order_id}`);
});

await runWorker(bq, { concurrency: 50 });
