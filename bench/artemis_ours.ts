/**
 * The publisher and the worker of this library in the Artemis bench.
 *
 * @module
 */

import { artemis } from "@bq/artemis";
import { BabelQueue } from "@bq/core";
import { onQueue, type Way } from "./artemis_bare.ts";
import { publishes, works } from "./broker_ours.ts";

async function withClient<T>(
  port: number,
  concurrency: number,
  use: (bq: BabelQueue) => Promise<T>,
): Promise<T> {
  return await onQueue(port, async (queue) => {
    const transport = artemis(`artemis://127.0.0.1:${port}`);
    const bq = new BabelQueue(transport, { queue, concurrency, onEvent: () => {} });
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
  return (port, count) => withClient(port, 1, (bq) => publishes(bq, count, window));
}

/** A worker with so many handlers; its credit is as large. */
export function work(concurrency: number): Way {
  return (port, count) => withClient(port, concurrency, (bq) => works(bq, count));
}
