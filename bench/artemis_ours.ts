/**
 * The publisher and the worker of this library in the Artemis bench.
 *
 * @module
 */

import { artemis } from "@bq/artemis";
import { BabelQueue, type BabelQueueOptions } from "@bq/core";
import { onQueue, type Way } from "./artemis_bare.ts";
import { publishes, works } from "./broker_ours.ts";

async function withClient<T>(
  port: number,
  options: BabelQueueOptions,
  use: (bq: BabelQueue) => Promise<T>,
): Promise<T> {
  return await onQueue(port, async (queue) => {
    const transport = artemis(`artemis://127.0.0.1:${port}`);
    const bq = new BabelQueue(transport, { ...options, queue, onEvent: () => {} });
    try {
      await bq.connect();
      return await use(bq);
    } finally {
      await bq.close();
    }
  });
}

/** Publishes with so many unconfirmed at a time. */
export function publish(window: number): Way {
  return (port, count) => withClient(port, {}, (bq) => publishes(bq, count, window));
}

/** A worker with these options, and the defaults for the rest. */
export function work(options: Pick<BabelQueueOptions, "concurrency" | "prefetch">): Way {
  return (port, count) => withClient(port, options, (bq) => works(bq, count));
}
