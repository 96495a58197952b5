/**
 * The worker that each thread of `threads.bench.ts` runs. Its handler is CPU-bound. The environment
 * variable `BQ_BENCH_URL` holds the Redis URL.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { shutdownSignal } from "@bq/core/process";
import { redis } from "@bq/redis";
import { URN } from "../support/load.ts";

/**
 * The loop takes a few milliseconds. The amount of work is fixed, rather than its duration, because
 * with a fixed duration two threads would look twice as fast even if they shared one core.
 */
const STEPS_PER_MESSAGE = 3_000_000;

const bq = new BabelQueue(redis(process.env["BQ_BENCH_URL"]!), { deadLetter: true });
bq.handle(URN, () => {
  let state = 1;
  for (let step = 0; step < STEPS_PER_MESSAGE; step++) state = Math.imul(state, 48_271) ^ step;
  // Store the result, so that the engine cannot optimize the loop away.
  Object.assign(globalThis, { state });
});
const { stop, force } = shutdownSignal();
await bq.run({ signal: stop, forceSignal: force });
await bq.close();
