/**
 * Consumes an Azure Service Bus entity until SIGTERM or Ctrl-C. The entity is a queue or
 * `<topic>/Subscriptions/<name>`.
 *
 * Run `deno run -A examples/service_bus_worker.ts '<connection string>' [entity]`.
 *
 * @module
 */

import process from "node:process";
import { serviceBus } from "@bq/azure-service-bus";
import { BabelQueue } from "@bq/core";
import { runWorker } from "@bq/core/process";

const [connectionString = "", queue = "orders"] = process.argv.slice(2);

const bq = new BabelQueue(serviceBus(connectionString), {
  queue,
  // Keep this below the entity's `MaxDeliveryCount`, which is 10 by default.
  maxAttempts: 5,
  // After its last attempt, a message moves to the entity's built-in dead-letter sub-queue, so no
  // second queue is needed.
  deadLetter: false,
});

bq.handle(
  "urn:babel:orders:created",
  ({ order_id }, { attempt }) => console.log(`order ${order_id}, attempt ${attempt}`),
);
bq.handle(
  "urn:babel:orders:remind",
  ({ order_id }) => console.log(`reminder for order ${order_id}`),
);

await runWorker(bq, { concurrency: 16 });
