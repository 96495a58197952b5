/**
 * Measures a worker whose handlers sleep for a fixed time. The handlers then set the pace, so only
 * waiting for the broker can slow the worker down. The benchmarks run it with and without added
 * network latency, to show whether the worker hides that latency.
 *
 * @module
 */

import type { BabelQueue } from "@bq/core";
import { items } from "./broker_ours.ts";
import { countdown, perSecond, URN } from "./load.ts";

const HANDLERS = 10;
const HANDLER_SLEEP_MS = 5;

/** The title prefix of the result rows that `worksBusily` produces. */
export const BUSY_TITLE: string = `worker, ${HANDLERS} handlers of ${HANDLER_SLEEP_MS} ms`;

/** Fills and drains the queue. Returns messages per second, timed from the first handler call. */
export async function worksBusily(bq: BabelQueue, count: number): Promise<number> {
  for (const batch of items(count, 500)) await bq.publishMany(batch);
  const { done, tick } = countdown(count);
  let startMs: number | undefined;
  bq.handle(URN, async () => {
    startMs ??= performance.now();
    await new Promise((resolve) => setTimeout(resolve, HANDLER_SLEEP_MS));
    tick();
  });
  const workerStopped = bq.run({ concurrency: HANDLERS });
  await done;
  const elapsedMs = performance.now() - startMs!;
  await bq.stop();
  await workerStopped;
  return perSecond(count, elapsedMs);
}
