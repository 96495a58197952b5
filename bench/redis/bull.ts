/**
 * BullMQ's side of the Redis benchmarks, such as `redis.bench.ts`, with its default options.
 *
 * @module
 */

import { type JobsOptions, Queue, Worker } from "bullmq";
import {
  countdown,
  dataOf,
  inFlight,
  type Load,
  pages,
  type Peer,
  pickUp,
} from "../support/load.ts";

const PAYLOAD: object = dataOf(0);

async function fillQueue(queueName: string, load: Load, opts: JobsOptions = {}): Promise<void> {
  const { queue } = openQueue(load.port, queueName);
  const data = dataOf(load.pad);
  for (const length of pages(load)) {
    await queue.addBulk(Array.from({ length }, () => ({ name: "order", data, opts })));
  }
  await queue.close();
}

/** Drains the queue and then deletes it. Returns how long the draining took, in milliseconds. */
async function drainQueue(queueName: string, load: Load): Promise<number> {
  const { port, workerPort = port, count, concurrency } = load;
  const { queue, connection } = openQueue(port, queueName);
  const { done, tick } = countdown(count);
  const worker = new Worker(queueName, () => Promise.resolve(tick()), {
    connection: { ...connection, port: workerPort, maxRetriesPerRequest: null },
    concurrency,
    autorun: false,
  });
  await worker.waitUntilReady();
  const startMs = performance.now();
  void worker.run();
  await done;
  const elapsedMs = performance.now() - startMs;
  await worker.close();
  await queue.obliterate({ force: true });
  await queue.close();
  return elapsedMs;
}

/** Fills a queue, and returns the messages per second at which a BullMQ worker drains it. */
export const bullmq: Peer = async (load) => {
  const queueName = `bull-${crypto.randomUUID()}`;
  await fillQueue(queueName, load);
  return load.count / await drainQueue(queueName, load) * 1_000;
};

/** Like `bullmq`, but half of the jobs have a higher priority than the others. */
export const bullmqWithPriorities: Peer = async (load) => {
  const queueName = `bull-${crypto.randomUUID()}`;
  const half = { ...load, count: Math.ceil(load.count / 2) };
  for (const priority of [2, 1]) await fillQueue(queueName, half, { priority });
  return load.count / await drainQueue(queueName, load) * 1_000;
};

/** Returns the messages per second with 50 calls of `add` in flight. */
export async function publishBull(port: number, count: number): Promise<number> {
  const { queue } = openQueue(port);
  await queue.waitUntilReady();
  const elapsedMs = await inFlight(count, 50, () => queue.add("order", PAYLOAD));
  await queue.obliterate({ force: true });
  await queue.close();
  return count / elapsedMs * 1_000;
}

/** Returns the median time in milliseconds from `add` until an idle worker calls the handler. */
export async function pickUpBull(port: number, samples: number): Promise<number> {
  const { queue, connection } = openQueue(port);
  let onHandlerCalled: () => void = () => {};
  const worker = new Worker(queue.name, () => Promise.resolve(onHandlerCalled()), {
    connection: { ...connection, maxRetriesPerRequest: null },
  });
  await worker.waitUntilReady();
  const medianMs = await pickUp(samples, (notifyHandled) => {
    onHandlerCalled = notifyHandled;
    return queue.add("order", PAYLOAD);
  });
  await worker.close();
  await queue.obliterate({ force: true });
  await queue.close();
  return medianMs;
}

function openQueue(
  port: number,
  name: string = `bull-${crypto.randomUUID()}`,
): { queue: Queue; connection: { host: string; port: number } } {
  const connection = { host: "127.0.0.1", port };
  return { queue: new Queue(name, { connection }), connection };
}
