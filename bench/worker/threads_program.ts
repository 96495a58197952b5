/**
 * The module of each thread in `threads.bench.ts`: handlers that compute. `BQ_BENCH_URL` names the broker.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { shutdownSignal } from "@bq/core/process";
import { redis } from "@bq/redis";
import { URN } from "../support/load.ts";

/** Steps of one handler: some milliseconds. A fixed time would hide a core that is shared. */
const STEPS = 3_000_000;

const bq = new BabelQueue(redis(process.env["BQ_BENCH_URL"]!), { deadLetter: true });
bq.handle(URN, () => {
  let state = 1;
  for (let step = 0; step < STEPS; step++) state = Math.imul(state, 48_271) ^ step;
  Object.assign(globalThis, { state });
});
const { stop, force } = shutdownSignal();
await bq.run({ signal: stop, forceSignal: force });
await bq.close();
