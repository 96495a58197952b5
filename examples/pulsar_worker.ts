/**
 * Handles a Pulsar queue, one message of each key at a time, until SIGTERM, Ctrl-C or a number of messages.
 * Run `deno run --allow-net examples/pulsar_worker.ts [ws://localhost:8080] [queue] [messages]`, or use bun
 * or node.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { shutdownSignal } from "@bq/core/process";
import { pulsar } from "@bq/pulsar";

const [url = "ws://localhost:8080", queue = "orders", messages] = process.argv.slice(2);
let handled = 0;
const bq = new BabelQueue(pulsar({ url, subscriptionType: "KeyShared" }), {
  queue,
  deadLetter: true,
  // A retry is a copy that the broker delays, so it survives this process.
  retry: { baseMs: 500 },
  onEvent(event) {
    if (event.level === "warn" || event.level === "error") console.warn(event.type);
    if (event.type === "handled" && ++handled === Number(messages)) void bq.stop();
  },
});

bq.handle("urn:babel:orders:created", ({ order_id }, { attempt }) => {
  if (order_id === 1042 && attempt === 1) throw new Error("this one fails once, to show a retry");
  console.log(`order ${order_id}, attempt ${attempt}`);
});
bq.handle(
  "urn:babel:orders:remind",
  ({ order_id }) => console.log(`reminded of order ${order_id}`),
);

const shutdown = shutdownSignal();
await bq.run({ concurrency: 20, signal: shutdown.stop, forceSignal: shutdown.force });
await bq.close();
shutdown.dispose();
console.log("stopped in order");
