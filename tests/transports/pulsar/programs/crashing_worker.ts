/**
 * A worker for `cases/crashes.ts` that kills its own process on the message with `n: 3`, and prints
 * every other `n`. It shuts down cleanly when its standard input closes.
 *
 * Arguments: the broker's URL, the queue and the subscription type.
 *
 * @module
 */

import { writeSync } from "node:fs";
import process from "node:process";
import { BabelQueue } from "@bq/core";
import { pulsar, type PulsarSubscriptionType } from "@bq/pulsar";
import { SAMPLE_URN } from "../../../contract/vectors.ts";

const [url, queue, type] = process.argv.slice(2) as [string, string, PulsarSubscriptionType];
const bq = new BabelQueue(pulsar({ url, subscriptionType: type }), {
  queue,
  deadLetter: true,
  maxAttempts: 1,
  onEvent: () => {},
});
bq.handle(SAMPLE_URN, ({ n }) => {
  if (n === 3) process.kill(process.pid, "SIGKILL");
  else writeSync(1, `${n}\n`);
});
const run = bq.run({ concurrency: 5 });
await new Promise((resolve) => process.stdin.on("end", resolve).resume());
await bq.close();
await run;
