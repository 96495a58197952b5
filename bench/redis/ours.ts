/**
 * The worker under test.
 *
 * @module
 */

import { BabelQueue } from "@bq/core";
import { redis, type RedisClientLike, type RedisOptions, type RedisTransport } from "@bq/redis";
import { drain } from "../support/broker_ours.ts";
import { dataOf, inFlight, type Load, pages, type Peer, pickUp } from "../support/load.ts";

const URN = "urn:babel:orders:created";
const DATA: object = dataOf(0);

function url(port: number): string {
  return `redis://127.0.0.1:${port}/0`;
}

/** Options of the transport. `connect` makes a client of the user for a URL. */
export interface Setup extends RedisOptions {
  readonly connect?: (url: string) => RedisClientLike;
}

function transportOn(port: number, { connect, ...options }: Setup): RedisTransport {
  return redis({ ...connect ? { client: connect(url(port)) } : { url: url(port) }, ...options });
}

/** Fills a queue. */
async function fillOurs(queue: string, load: Load, options: Setup): Promise<void> {
  const bq = new BabelQueue(transportOn(load.port, options), { queue });
  const data = dataOf(load.pad);
  for (const length of pages(load)) {
    await bq.publishMany(Array.from({ length }, () => ({ message: URN, data })));
  }
  await bq.close();
}

/** Drains a queue with the whole worker and returns the time, in milliseconds. */
async function drainOurs(queue: string, load: Load, options: Setup): Promise<number> {
  const { port, workerPort = port, count, concurrency, handlerMs } = load;
  const transport = transportOn(workerPort, options);
  const bq = new BabelQueue(transport, { queue, onEvent: () => {} });
  const took = await drain(bq, URN, count, { concurrency }, handlerMs);
  await bq.close();
  return took;
}

/** Messages a second. */
export function ours(options: Setup): Peer {
  return async (load) => {
    const queue = `b-${crypto.randomUUID()}`;
    await fillOurs(queue, load, options);
    return load.count / await drainOurs(queue, load, options) * 1_000;
  };
}

/** Returns the messages per second with 50 publishes in flight. */
export async function publishOurs(
  port: number,
  count: number,
  options: Setup = {},
): Promise<number> {
  const bq = new BabelQueue(transportOn(port, options), {
    queue: `b-${crypto.randomUUID()}`,
  });
  await bq.connect();
  const took = await inFlight(count, 50, () => bq.publish(URN, DATA));
  await bq.close();
  return count / took * 1_000;
}

/** From the call of publish to the handler, on an idle worker; the median, in milliseconds. */
export async function pickUpOurs(
  port: number,
  times: number,
  options: Setup,
): Promise<number> {
  const transport = transportOn(port, options);
  const bq = new BabelQueue(transport, { queue: `b-${crypto.randomUUID()}`, onEvent: () => {} });
  let entered: () => void = () => {};
  bq.handle(URN, () => entered());
  const stop = new AbortController();
  const run = bq.run({ signal: stop.signal });
  const median = await pickUp(times, (handled) => {
    entered = handled;
    return bq.publish(URN, DATA);
  });
  stop.abort();
  await run;
  await bq.close();
  return median;
}
