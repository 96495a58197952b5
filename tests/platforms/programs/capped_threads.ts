/**
 * A worker with two threads under a shared cap of 2, for `threads_shared_cap_test.ts`. Each handler
 * waits for the Redis key `released`, and pushes the number of running handlers to the list `seen`.
 * The environment variable `BQ_TEST_URL` holds the Redis URL.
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
const counters = await RespClient.connect(Number(new URL(url).port));
const bq = new BabelQueue(redis(url), { queue: "imports", companion: true });
bq.handle("urn:babel:imports:run", async () => {
  await counters.text("RPUSH", "seen", await counters.text("INCR", "running"));
  while (await counters.text("EXISTS", "released") === "0") await sleep(10);
  await counters.text("DECR", "running");
});
await runWorker(bq, {
  concurrency: { max: 3, shared: { max: 2 } },
  threads: { module: import.meta.url, count: 2 },
}).finally(() => counters.close());
