/**
 * bee-queue's side of the Redis benchmark (`redis.bench.ts`), with its default options.
 *
 * An idle bee-queue worker starts a job sooner than ours, because its blocking command also fetches
 * the job.
 *
 * @module
 */

import Queue from "bee-queue";
import { countdown, dataOf, inFlight, pages, type Peer, pickUp } from "../support/load.ts";

const DATA: object = dataOf(0);

async function withNewQueue(port: number, use: (queue: Queue) => Promise<number>): Promise<number> {
  const queue = new Queue(`bee-${crypto.randomUUID()}`, { redis: { host: "127.0.0.1", port } });
  await queue.ready();
  const result = await use(queue);
  await queue.destroy();
  await queue.close();
  return result;
}

/** Fills a queue, and returns the messages per second at which a bee-queue worker drains it. */
export const beeQueue: Peer = (load) =>
  withNewQueue(load.port, async (queue) => {
    const data = dataOf(load.pad);
    for (const length of pages(load)) {
      await queue.saveAll(Array.from({ length }, () => queue.createJob(data)));
    }
    const { done, tick } = countdown(load.count);
    const startMs = performance.now();
    queue.process(load.concurrency, () => Promise.resolve(tick()));
    await done;
    return load.count / (performance.now() - startMs) * 1_000;
  });

/** Returns the messages per second with 50 calls of `save` in flight. */
export function publishBee(port: number, count: number): Promise<number> {
  return withNewQueue(
    port,
    async (queue) => count / await inFlight(count, 50, () => queue.createJob(DATA).save()) * 1_000,
  );
}

/** Returns the median time in milliseconds from `save` until an idle worker calls the handler. */
export function pickUpBee(port: number, samples: number): Promise<number> {
  return withNewQueue(port, (queue) => {
    let onHandlerCalled: () => void = () => {};
    queue.process(() => Promise.resolve(onHandlerCalled()));
    return pickUp(samples, (notifyHandled) => {
      onHandlerCalled = notifyHandled;
      return queue.createJob(DATA).save();
    });
  });
}
