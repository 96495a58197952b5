/**
 * Measures how much faster CPU-bound handlers run on two worker threads than on one.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { runThreads } from "@bq/core/process";
import { redis } from "@bq/redis";
import { startRedis } from "../../tests/fixtures/brokers/mod.ts";
import { items } from "../support/broker_ours.ts";
import { countdown, perSecond } from "../support/load.ts";
import { ratioInTurn, report } from "../support/measure.ts";
import { roundsAndJobs } from "../support/rounds.ts";

const [ROUNDS, JOBS] = roundsAndJobs(5, 400);

const broker = await startRedis({ own: true });
// The threads read the broker's address from this variable.
process.env["BQ_BENCH_URL"] = broker.url;
const publisher = new BabelQueue(redis(broker.url));

/** Returns messages per second. Timing starts with publishing, once all threads have connected. */
async function measureRate(threadCount: number): Promise<number> {
  const [allConnected, allHandled] = [countdown(threadCount), countdown(JOBS)];
  const threads = runThreads(new URL("./threads_program.ts", import.meta.url), {
    threads: threadCount,
    onEvent({ type }): void {
      if (type === "connected") allConnected.tick();
      if (type === "handled") allHandled.tick();
    },
  });
  await allConnected.done;
  const startMs = performance.now();
  for (const batch of items(JOBS, 500)) await publisher.publishMany(batch);
  await allHandled.done;
  const rate = perSecond(JOBS, performance.now() - startMs);
  await threads.stop();
  return rate;
}

try {
  const ratio = await ratioInTurn(ROUNDS, () => measureRate(2), () => measureRate(1));
  report("Handlers that compute, two threads / one", ratio);
} finally {
  await publisher.close();
  await broker.stop();
}
