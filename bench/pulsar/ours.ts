/**
 * Publisher and worker of this library on Pulsar, with default options.
 *
 * @module
 */

import { BabelQueue } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { pulsar, type PulsarOptions } from "@bq/pulsar";
import { drain, publishes } from "../support/broker_ours.ts";
import { perSecond, URN } from "../support/load.ts";

async function withClient<T>(
  options: PulsarOptions,
  queue: string,
  use: (bq: BabelQueue) => Promise<T>,
): Promise<T> {
  const bq = new BabelQueue(pulsar(options), { queue, onEvent: () => {} });
  try {
    await bq.connect();
    return await use(bq);
  } finally {
    await bq.close();
  }
}

/** Publishes with `window` unconfirmed messages at a time; messages a second. */
export function publish(
  url: string,
  topic: string,
  count: number,
  window: number,
): Promise<number> {
  return withClient({ url }, topic, (bq) => publishes(bq, count, window));
}

/** Works a backlog off with a new subscription, the subscribe included; messages a second. */
export function work(
  address: PulsarOptions,
  topic: string,
  count: number,
  concurrency: number,
): Promise<number> {
  return withClient(
    { ...address, subscription: crypto.randomUUID() },
    topic,
    async (bq) => perSecond(count, await drain(bq, URN, count, { concurrency })),
  );
}

/** The same with handlers that wait `handlerMs`, from the first message to the last. */
export function workSteadily(
  address: PulsarOptions,
  topic: string,
  { count, concurrency, handlerMs }: { count: number; concurrency: number; handlerMs: number },
): Promise<number> {
  return withClient({ ...address, subscription: crypto.randomUUID() }, topic, async (bq) => {
    const { promise: rate, resolve } = Promise.withResolvers<number>();
    let handled = 0;
    let startMs: number | undefined;
    bq.handle(URN, async () => {
      startMs ??= performance.now();
      if (handlerMs > 0) await systemClock.sleep(handlerMs);
      if (++handled === count) resolve(perSecond(count, performance.now() - startMs));
    });
    await Promise.race([rate, bq.run({ concurrency })]);
    return await rate;
  });
}
