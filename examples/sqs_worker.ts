/**
 * Consumes the queue that `sqs_producer.ts` creates, until SIGTERM or Ctrl-C.
 *
 * Run it with `deno run -A examples/sqs_worker.ts [endpoint] [queue]`, or with `bun` or `node`.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { runWorker } from "@bq/core/process";
import { sqs } from "@bq/sqs";

const [endpoint = "http://localhost:9324", queue = "orders"] = process.argv.slice(2);
const credentials = { accessKeyId: "local", secretAccessKey: "local" };

// A retry changes the message's visibility timeout, so the delay survives if this process exits.
// On AWS, also set `pollTimeoutMs: 20_000`, because SQS charges for each poll.
const bq = new BabelQueue(sqs({ url: "sqs://us-east-1", endpoint, credentials }), { queue });

bq.handle("urn:babel:orders:created", ({ order_id }, { attempt }) => {
  if (order_id === 1042 && attempt === 1) throw new Error("this order fails once, to show a retry");
  console.log(`order ${order_id}, attempt ${attempt}`);
});
bq.handle(
  "urn:babel:orders:remind",
  ({ order_id }) => console.log(`reminded of order ${order_id}`),
);

await runWorker(bq, { concurrency: 10 });
