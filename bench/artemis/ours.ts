/**
 * The publisher and the worker of this library in the Artemis bench.
 *
 * @module
 */

import { artemis } from "@bq/artemis";
import { BabelQueue, type BabelQueueOptions } from "@bq/core";
import { onQueue, type Way } from "./bare.ts";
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

/** Publishes with so many unconfirmed at a time. */
export function publish(window: number): Way {
  return (port, count, via) =>
    onQueue(port, (queue) => withClient(via, { queue }, (bq) => publishes(bq, count, window)));
}

/** A worker with these options, and the defaults for the rest. Its handlers take `handlerMs` milliseconds. */
export function work(
  options: Pick<BabelQueueOptions, "concurrency" | "prefetch">,
  handlerMs: number = 0,
): Way {
  return (port, count, via) =>
    onQueue(port, async (queue) => {
      await withClient(port, { queue }, async (bq) => {
        for (const batch of items(count, 500)) await bq.publishMany(batch);
      });
      const tookMs = await withClient(via, { ...options, queue }, (bq) =>
        drain(bq, URN, count, {}, handlerMs));
      return perSecond(count, tookMs);
    });
}
