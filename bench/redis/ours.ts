/**
 * This library's side of the Redis benchmark (`redis.bench.ts`): its worker and its publisher.
 *
 * @module
 */

import { BabelQueue } from "@bq/core";
import { redis, type RedisClientLike, type RedisOptions, type RedisTransport } from "@bq/redis";
import { drain } from "../support/broker_ours.ts";
import { dataOf, inFlight, type Load, pages, type Peer, pickUp } from "../support/load.ts";

const URN = "urn:babel:orders:created";
const PAYLOAD: object = dataOf(0);

function url(port: number): string {
  return `redis://127.0.0.1:${port}/0`;
}

/** The transport's options, and optionally the Redis client to use. */
export interface TransportSetup extends RedisOptions {
  /** Creates the Redis client. Without it, the transport creates its own from the URL. */
  readonly connect?: (url: string) => RedisClientLike;
}

function createTransport(port: number, { connect, ...options }: TransportSetup): RedisTransport {
  return redis({ ...connect ? { client: connect(url(port)) } : { url: url(port) }, ...options });
}

async function fillQueue(queue: string, load: Load, options: TransportSetup): Promise<void> {
  const bq = new BabelQueue(createTransport(load.port, options), { queue });
  const data = dataOf(load.pad);
  for (const length of pages(load)) {
    await bq.publishMany(Array.from({ length }, () => ({ message: URN, data })));
  }
  await bq.close();
}

/** Drains the queue with a worker. Returns how long that took, in milliseconds. */
async function drainQueue(queue: string, load: Load, options: TransportSetup): Promise<number> {
  const { port, workerPort = port, count, concurrency, handlerMs } = load;
  const transport = createTransport(workerPort, options);
  const bq = new BabelQueue(transport, { queue, onEvent: () => {} });
  const elapsedMs = await drain(bq, URN, count, { concurrency }, handlerMs);
  await bq.close();
  return elapsedMs;
}

/** Returns a measurement that fills a queue, and then times a worker that drains it. */
export function ourWorker(options: TransportSetup): Peer {
  return async (load) => {
    const queue = `b-${crypto.randomUUID()}`;
    await fillQueue(queue, load, options);
    return load.count / await drainQueue(queue, load, options) * 1_000;
  };
}

/** Returns the messages per second with 50 publishes in flight. */
export async function publishOurs(
  port: number,
  count: number,
  options: TransportSetup = {},
): Promise<number> {
  const bq = new BabelQueue(createTransport(port, options), {
    queue: `b-${crypto.randomUUID()}`,
  });
  await bq.connect();
  const elapsedMs = await inFlight(count, 50, () => bq.publish(URN, PAYLOAD));
  await bq.close();
  return count / elapsedMs * 1_000;
}

/** Returns the median time in milliseconds from `publish` to an idle worker's handler. */
export async function pickUpOurs(
  port: number,
  samples: number,
  options: TransportSetup,
): Promise<number> {
  const transport = createTransport(port, options);
  const bq = new BabelQueue(transport, { queue: `b-${crypto.randomUUID()}`, onEvent: () => {} });
  let onHandlerCalled: () => void = () => {};
  bq.handle(URN, () => onHandlerCalled());
  const stopController = new AbortController();
  const workerStopped = bq.run({ signal: stopController.signal });
  const medianMs = await pickUp(samples, (notifyHandled) => {
    onHandlerCalled = notifyHandled;
    return bq.publish(URN, PAYLOAD);
  });
  stopController.abort();
  await workerStopped;
  await bq.close();
  return medianMs;
}
