/**
 * Publisher and worker of this library on Pulsar.
 *
 * @module
 */

import { BabelQueue } from "@bq/core";
import { pulsar } from "@bq/pulsar";
import type { RunningPulsar } from "../tests/fixtures/brokers/mod.ts";
import { publishes, works } from "./broker_ours.ts";
import type { Way } from "./pulsar_bare.ts";

async function withClient<T>(
  { url }: RunningPulsar,
  concurrency: number,
  use: (bq: BabelQueue) => Promise<T>,
  receiverQueueSize: number = 0,
): Promise<T> {
  const queue = `bench-${crypto.randomUUID()}`;
  const transport = pulsar({ url, receiverQueueSize });
  const bq = new BabelQueue(transport, { queue, concurrency, onEvent: () => {} });
  try {
    await bq.connect();
    return await use(bq);
  } finally {
    await bq.close();
  }
}

/** Publishes with `window` unconfirmed messages at a time. */
export function publish(window: number): Way {
  return (broker, count) => withClient(broker, 1, (bq) => publishes(bq, count, window));
}

/** A worker with `concurrency` handlers. */
export function work(concurrency: number, receiverQueueSize: number = 0): Way {
  return (broker, count) =>
    withClient(broker, concurrency, (bq) => works(bq, count), receiverQueueSize);
}
