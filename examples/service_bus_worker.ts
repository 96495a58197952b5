/**
 * Consumes an Azure Service Bus entity until SIGTERM or Ctrl-C, or until it has handled `messages`
 * messages. The entity is a queue or `<topic>/Subscriptions/<name>`.
 *
 * Run `deno run -A examples/service_bus_worker.ts '<connection string>' [entity] [messages]`.
 *
 * @module
 */

import process from "node:process";
import { serviceBus } from "@bq/azure-service-bus";
import { BabelQueue } from "@bq/core";
import { shutdownSignal } from "@bq/core/process";

const [connectionString = "", queue = "orders", messages = "Infinity"] = process.argv.slice(2);
let remaining = Number(messages);

const bq: BabelQueue = new BabelQueue(serviceBus(connectionString), {
  queue,
  // Keep this below the entity's `MaxDeliveryCount`, which is 10 by default.
  maxAttempts: 5,
  // After its last attempt, a message moves to the entity's built-in dead-letter sub-queue, so no
  // second queue is needed.
  deadLetter: false,
  onEvent(event) {
    if (event.level === "warn" || event.level === "error") console.warn(event);
    if (event.type === "handled" && --remaining === 0) void bq.stop();
  },
});

bq.handle(
  "urn:babel:orders:created",
  ({ order_id }, { attempt }) => console.log(`order ${order_id}, attempt ${attempt}`),
);
bq.handle(
  "urn:babel:orders:remind",
  ({ order_id }) => console.log(`reminder for order ${order_id}`),
);

const { stop, force, dispose } = shutdownSignal();
await bq.run({ concurrency: 16, signal: stop, forceSignal: force });
await bq.close();
dispose();
console.log("stopped in order");
