/**
 * The Redis entry of `workloads.bench.ts`: this library's worker against BullMQ, which is set to
 * remove its completed jobs.
 *
 * Our worker prefetches messages, while a BullMQ handler waits one round trip for each job. The
 * longer the handlers take, the smaller the worker's lead.
 *
 * @module
 */

import { redis } from "@bq/redis";
import { Queue, Worker } from "bullmq";
import { startRedis } from "../../tests/fixtures/brokers/mod.ts";
import { items } from "../support/broker_ours.ts";
import { atDistance } from "../support/distance.ts";
import { type Contest, fillQueue, runOurWorker } from "./contest.ts";

/** Starts the broker behind a proxy that adds latency, and returns the two sides to compare. */
export async function start(): Promise<Contest> {
  const broker = await startRedis();
  const proxy = await atDistance(broker.port);
  const host = "127.0.0.1";
  return {
    async ours(round) {
      const queue = await fillQueue(redis(broker.url), round.count);
      await runOurWorker(redis(`redis://${host}:${proxy.port}`), queue, round);
    },
    async usual({ count, handlers, handle, done }) {
      const queue = new Queue(crypto.randomUUID(), {
        connection: { host, port: broker.port },
        defaultJobOptions: { removeOnComplete: true },
      });
      for (const batch of items(count, 500)) {
        await queue.addBulk(batch.map(({ message, data }) => ({ name: message, data })));
      }
      const worker = new Worker(queue.name, handle, {
        connection: { host, port: proxy.port, maxRetriesPerRequest: null },
        concurrency: handlers,
      });
      await done;
      await worker.close();
      await queue.close();
    },
    stop: () => proxy.stop().then(() => broker.stop()),
  };
}
