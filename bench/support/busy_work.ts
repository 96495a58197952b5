/**
 * A worker whose handlers take time, so that only a wait for the broker can slow it down.
 *
 * @module
 */

import type { BabelQueue } from "@bq/core";
import { items } from "./broker_ours.ts";
import { countdown, perSecond, URN } from "./load.ts";

const HANDLERS = 10;
const HANDLER_MS = 5;

/** The start of the title of such a line. */
export const BUSY_TITLE: string = `worker, ${HANDLERS} handlers of ${HANDLER_MS} ms`;

/** Fills the queue and works it off; messages a second, from the first handler on. */
export async function worksBusily(bq: BabelQueue, count: number): Promise<number> {
  for (const batch of items(count, 500)) await bq.publishMany(batch);
  const { done, tick } = countdown(count);
  let startMs: number | undefined;
  bq.handle(URN, async () => {
    startMs ??= performance.now();
    await new Promise((resolve) => setTimeout(resolve, HANDLER_MS));
    tick();
  });
  const run = bq.run({ concurrency: HANDLERS });
  await done;
  const tookMs = performance.now() - startMs!;
  await bq.stop();
  await run;
  return perSecond(count, tookMs);
}
