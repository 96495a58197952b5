/**
 * Sample messages and timing helpers that the benchmarks share.
 *
 * @module
 */

/** The parameters of one measurement. */
export interface Load {
  /** The broker's port on 127.0.0.1. */
  readonly port: number;
  /** The number of messages. */
  readonly count: number;
  /** The number of concurrent handlers. */
  readonly concurrency: number;
  /** The approximate number of extra bytes in each payload. 0 gives the smallest payload. */
  readonly pad: number;
  /** The port of a delaying proxy for the worker to use. The queue is still filled via `port`. */
  readonly workerPort?: number;
  /** How long each handler sleeps. In `bench/redis`, only this library's worker supports it. */
  readonly handlerMs?: number;
}

/** The message type (URN) of the sample messages. */
export const URN = "urn:babel:bench:order";

/** Fills a queue, then times one library's worker as it drains it. Returns messages per second. */
export type Peer = (load: Load) => Promise<number>;

const BASE_ORDER = { order_id: 1042, customer: "c-77", total_cents: 12_990, paid: true };

/** The approximate size of one order item as JSON. */
const ITEM_BYTES = 105;

/** Returns a sample order, padded with about `padBytes` of items. */
export function dataOf(padBytes: number): object {
  if (padBytes < ITEM_BYTES) return BASE_ORDER;
  const items = Array.from({ length: Math.floor(padBytes / ITEM_BYTES) }, (_, n) => ({
    sku: `A-${1_000 + n}`,
    title: `A plain title of some length ${n}`,
    quantity: n % 7,
    price_cents: 1_299 + 13 * n,
    active: n % 2 === 0,
  }));
  return { ...BASE_ORDER, items };
}

/** Returns a latch: `done` resolves when `tick` has been called `count` times. */
export function countdown(
  count: number,
): { readonly done: Promise<void>; readonly tick: () => void } {
  const { promise, resolve } = Promise.withResolvers<void>();
  let remaining = count;
  return { done: promise, tick: () => --remaining === 0 && resolve() };
}

/** Yields the batch sizes for filling a queue. Each is at most 500 messages, or about 500 KB. */
export function* pages({ count, pad }: Load): Generator<number> {
  const batchSize = Math.max(1, Math.min(500, Math.floor(500_000 / (pad + 1))));
  for (let sent = 0; sent < count; sent += batchSize) yield Math.min(batchSize, count - sent);
}

/** Calls `send` `count` times, `concurrency` at a time, and returns the elapsed milliseconds. */
export async function inFlight(
  count: number,
  concurrency: number,
  send: () => Promise<unknown>,
): Promise<number> {
  let remaining = count;
  const startMs = performance.now();
  await Promise.all(Array.from({ length: concurrency }, async () => {
    while (remaining-- > 0) await send();
  }));
  return performance.now() - startMs;
}

/**
 * Returns the median time in milliseconds from a publish until an idle worker calls the handler.
 * `publish` must send one message, and arrange for the handler to call `notifyHandled`.
 */
export async function pickUp(
  samples: number,
  publish: (notifyHandled: () => void) => Promise<unknown>,
): Promise<number> {
  const latenciesMs: number[] = [];
  for (let sample = 0; sample < samples; sample++) {
    // Give the worker time to become idle again.
    await new Promise((resolve) => setTimeout(resolve, 15));
    const { promise: handlerCalled, resolve } = Promise.withResolvers<void>();
    const startMs = performance.now();
    const publishFinished = publish(resolve);
    await handlerCalled;
    latenciesMs.push(performance.now() - startMs);
    await publishFinished;
  }
  return median(latenciesMs);
}

/** Converts a count and a duration to a rate per second. */
export function perSecond(count: number, elapsedMs: number): number {
  return count / elapsedMs * 1_000;
}

/** Returns the middle value (the higher of two for an even count), or `NaN` if there is none. */
export function median(values: readonly number[]): number {
  return values.toSorted((left, right) => left - right)[values.length >> 1] ?? NaN;
}
