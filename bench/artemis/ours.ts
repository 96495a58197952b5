/**
 * This library's side of `artemis.bench.ts`. The baseline is in `bare.ts`.
 *
 * @module
 */

import { artemis } from "@bq/artemis";
import { BabelQueue, type BabelQueueOptions } from "@bq/core";
import { type Scenario, withTemporaryQueue } from "./bare.ts";
import { drain, items, publishes } from "../support/broker_ours.ts";
import { perSecond, URN } from "../support/load.ts";

async function withClient<T>(
  port: number,
  options: BabelQueueOptions,
  use: (bq: BabelQueue) => Promise<T>,
): Promise<T> {
  const transport = artemis(`artemis://127.0.0.1:${port}`);
  const bq = new BabelQueue(transport, { ...options, onEvent: () => {} });
  try {
    await bq.connect();
    return await use(bq);
  } finally {
    await bq.close();
  }
}

/** Measures publishing, with at most `window` concurrent `ourPublish` calls. */
export function ourPublish(window: number): Scenario {
  return (port, count, viaPort) =>
    withTemporaryQueue(
      port,
      (queue) => withClient(viaPort, { queue }, (bq) => publishes(bq, count, window)),
    );
}

/** Fills a queue, then measures a worker that drains it. Each handler waits for `handlerMs`. */
export function ourWorker(
  options: Pick<BabelQueueOptions, "concurrency" | "prefetch">,
  handlerMs: number = 0,
): Scenario {
  return (port, count, viaPort) =>
    withTemporaryQueue(port, async (queue) => {
      await withClient(port, { queue }, async (bq) => {
        for (const batch of items(count, 500)) await bq.publishMany(batch);
      });
      const elapsedMs = await withClient(viaPort, { ...options, queue }, (bq) =>
        drain(bq, URN, count, {}, handlerMs));
      return perSecond(count, elapsedMs);
    });
}
