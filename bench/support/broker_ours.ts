/**
 * This library's side of the broker benchmarks: publish and worker loops that run on any transport.
 *
 * @module
 */

import { setTimeout as delay } from "node:timers/promises";
import type { BabelQueue, RunOptions } from "@bq/core";
import { countdown, dataOf, inFlight, perSecond, URN } from "./load.ts";

const PAYLOAD: object = dataOf(0);

/** Yields `count` messages for `publishMany`, in batches of at most `batchSize`. */
export function* items(
  count: number,
  batchSize: number,
): Generator<{ message: string; data: object }[]> {
  for (let remaining = count; remaining > 0; remaining -= batchSize) {
    yield Array.from(
      { length: Math.min(remaining, batchSize) },
      () => ({ message: URN, data: PAYLOAD }),
    );
  }
}

/** Returns messages per second with `maxInFlight` concurrent publishes, after one to warm up. */
export async function publishes(
  bq: BabelQueue,
  count: number,
  maxInFlight: number,
): Promise<number> {
  await bq.publish(URN, PAYLOAD);
  return perSecond(count, await inFlight(count, maxInFlight, () => bq.publish(URN, PAYLOAD)));
}

/** Returns the messages per second of sequential `publishMany` calls, after one warm-up publish. */
export async function publishesMany(
  bq: BabelQueue,
  count: number,
  batchSize: number,
): Promise<number> {
  await bq.publish(URN, PAYLOAD);
  const startMs = performance.now();
  for (const batch of items(count, batchSize)) await bq.publishMany(batch);
  return perSecond(count, performance.now() - startMs);
}

/** Fills the queue, and returns the messages per second at which a worker drains it. */
export async function works(bq: BabelQueue, count: number): Promise<number> {
  for (const batch of items(count, 500)) await bq.publishMany(batch);
  return perSecond(count, await drain(bq, URN, count));
}

/**
 * Runs a complete worker (decoding, handler, settlement and events) until it has handled `count`
 * messages. Returns the elapsed milliseconds, which exclude connecting and stopping.
 */
export async function drain(
  bq: BabelQueue,
  urn: string,
  count: number,
  options: RunOptions = {},
  handlerMs: number = 0,
): Promise<number> {
  const { done, tick } = countdown(count);
  bq.handle(urn, handlerMs > 0 ? () => delay(handlerMs).then(tick) : tick);
  await bq.connect();
  const stopController = new AbortController();
  const startMs = performance.now();
  const workerStopped = bq.run({ ...options, signal: stopController.signal });
  await done;
  const elapsedMs = performance.now() - startMs;
  stopController.abort();
  await workerStopped;
  return elapsedMs;
}
