/**
 * This library's side of the Pulsar benchmark: its publisher and its worker, with default options.
 * Each measurement returns messages per second.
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

/** Measures publishing with up to `maxInFlight` unconfirmed messages. */
export function ourPublish(
  url: string,
  topic: string,
  count: number,
  maxInFlight: number,
): Promise<number> {
  return withClient({ url }, topic, (bq) => publishes(bq, count, maxInFlight));
}

/** Measures a worker that drains a backlog on a new subscription. The time includes subscribing. */
export function ourWorker(
  options: PulsarOptions,
  topic: string,
  count: number,
  concurrency: number,
): Promise<number> {
  return withClient(
    { ...options, subscription: crypto.randomUUID() },
    topic,
    async (bq) => perSecond(count, await drain(bq, URN, count, { concurrency })),
  );
}

/**
 * Like `ourWorker`, but measures the steady state: the clock starts only when the first message
 * arrives. Each handler sleeps for `handlerMs`.
 */
export function ourSteadyWorker(
  options: PulsarOptions,
  topic: string,
  { count, concurrency, handlerMs }: { count: number; concurrency: number; handlerMs: number },
): Promise<number> {
  return withClient({ ...options, subscription: crypto.randomUUID() }, topic, async (bq) => {
    const { promise: rate, resolve } = Promise.withResolvers<number>();
    let handledCount = 0;
    let startMs: number | undefined;
    bq.handle(URN, async () => {
      startMs ??= performance.now();
      if (handlerMs > 0) await systemClock.sleep(handlerMs);
      if (++handledCount === count) resolve(perSecond(count, performance.now() - startMs));
    });
    // The race passes on the error if the worker fails. `withClient` stops the worker afterwards.
    await Promise.race([rate, bq.run({ concurrency })]);
    return await rate;
  });
}
