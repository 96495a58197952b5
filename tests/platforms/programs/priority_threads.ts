/**
 * A worker with two threads and the option `priority`, for `threads_priority_test.ts`. Each handler
 * pushes its queue to the Redis list `started`, and waits for the key `released`. The environment
 * variable `BQ_TEST_URL` holds the Redis URL.
 *
 * @module
 */

import process from "node:process";
import { setTimeout as sleep } from "node:timers/promises";
import { BabelQueue } from "@bq/core";
import { runWorker } from "@bq/core/process";
import { redis } from "@bq/redis";
import { RespClient } from "../../fixtures/brokers/mod.ts";

const url = process.env["BQ_TEST_URL"]!;
const records = await RespClient.connect(Number(new URL(url).port));
const bq = new BabelQueue(redis(url));
bq.handle("urn:babel:pages:render", async (_, { queue }) => {
  await records.text("RPUSH", "started", queue);
  while (await records.text("EXISTS", "released") === "0") await sleep(10);
});
await runWorker(bq, {
  priority: ["paid", "free"],
  concurrency: 2,
  threads: { module: import.meta.url, count: 2 },
}).finally(() => records.close());
