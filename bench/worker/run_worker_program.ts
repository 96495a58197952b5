/**
 * The process that `run_worker.bench.ts` measures: a worker with empty handlers, probes, logs and
 * signals. It drains the queue, signals itself, and prints its rate and its peak memory as JSON.
 *
 * Arguments: `runWorker` or `byHand`, the Redis URL, and the number of messages.
 *
 * @module
 */

import { serve } from "@hono/node-server";
import process from "node:process";
import { BabelQueue, logEvents, monitor } from "@bq/core";
import { runWorker, shutdownSignal } from "@bq/core/process";
import { redis } from "@bq/redis";
import { perSecond, URN } from "../support/load.ts";

const [wiring, url, countText] = process.argv.slice(2) as [string, string, string];
const count = Number(countText);
const isByHand = wiring === "byHand";
const bq = new BabelQueue(redis(url), {
  concurrency: 50,
  deadLetter: true,
  ...(isByHand && { onEvent: logEvents(console) }),
});
let [handled, startMs, rate, peakBytes] = [0, 0, 0, 0];
bq.handle(URN, () => {
  if (handled === 0) startMs = performance.now();
  handled++;
  if (handled % 1_000 === 0) peakBytes = Math.max(peakBytes, process.memoryUsage.rss());
  if (handled !== count) return;
  rate = perSecond(count, performance.now() - startMs);
  process.kill(process.pid, "SIGTERM");
});

if (isByHand) {
  const { stop, force, dispose } = shutdownSignal();
  const server = serve({ port: 0, hostname: "127.0.0.1", fetch: monitor(bq) });
  await bq.run({ signal: stop, forceSignal: force });
  await bq.close();
  server.close();
  dispose();
} else {
  await runWorker(bq, { probes: { port: 0, host: "127.0.0.1" } });
}
console.log(JSON.stringify({ rate, megabytes: peakBytes / 1e6 }));
