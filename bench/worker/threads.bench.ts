/**
 * Measures handlers that compute, on two threads beside one.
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
process.env["BQ_BENCH_URL"] = broker.url;
const publisher = new BabelQueue(redis(broker.url));

/** Messages a second, from the publish on. The threads run before it. */
async function handled(count: number): Promise<number> {
  const [started, all] = [countdown(count), countdown(JOBS)];
  const threads = runThreads(new URL("./threads_program.ts", import.meta.url), {
    threads: count,
    onEvent({ type }): void {
      if (type === "connected") started.tick();
      if (type === "handled") all.tick();
    },
  });
  await started.done;
  const start = performance.now();
  for (const page of items(JOBS, 500)) await publisher.publishMany(page);
  await all.done;
  const rate = perSecond(JOBS, performance.now() - start);
  await threads.stop();
  return rate;
}

try {
  const ratio = await ratioInTurn(ROUNDS, () => handled(2), () => handled(1));
  report("Handlers that compute, two threads / one", ratio);
} finally {
  await publisher.close();
  await broker.stop();
}
