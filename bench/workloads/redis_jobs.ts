/**
 * The `redis_jobs` entry of `workloads.bench.ts`: this library's jobs against BullMQ's. Unlike in
 * `redis.ts`, both sides record each job's state, and keep the finished job with a small result.
 *
 * @module
 */

import { Queue, Worker } from "bullmq";
import { startRedis } from "../../tests/fixtures/brokers/mod.ts";
import { createClient } from "../jobs/client.ts";
import { items } from "../support/broker_ours.ts";
import { atDistance } from "../support/distance.ts";
import { URN } from "../support/load.ts";
import type { Contest, Round } from "./contest.ts";
import { EMPTY_HANDLERS } from "./meter.ts";

const HOST = "127.0.0.1";
const BATCH_SIZE = 500;

/** Starts the broker behind a proxy that adds latency, and returns the two sides to compare. */
export async function start(): Promise<Contest> {
  // Finished jobs stay in Redis, so this entry does not use a shared server.
  const broker = await startRedis({ own: true });
  const proxy = await atDistance(broker.port);
  return {
    extraWorkloads: [EMPTY_HANDLERS],
    async ours(round) {
      const queue = `bench-${crypto.randomUUID()}`;
      const publisher = createClient({ url: broker.url, queue });
      for (const batch of items(round.count, BATCH_SIZE)) {
        await Promise.all(batch.map(({ data }) => publisher.jobs.publish(URN, data)));
      }
      await publisher.close();
      const worker = createClient({ url: `redis://${HOST}:${proxy.port}`, queue });
      worker.jobs.handle(URN, () => handleJob(round));
      await Promise.race([round.done, worker.bq.run({ concurrency: round.handlers })]);
      await worker.close();
    },
    async usual(round) {
      const queue = new Queue(crypto.randomUUID(), {
        connection: { host: HOST, port: broker.port },
      });
      for (const batch of items(round.count, BATCH_SIZE)) {
        await queue.addBulk(batch.map(({ data }) => ({ name: URN, data })));
      }
      const worker = new Worker(queue.name, () => handleJob(round), {
        connection: { host: HOST, port: proxy.port, maxRetriesPerRequest: null },
        concurrency: round.handlers,
      });
      await round.done;
      await worker.close();
      await queue.close();
    },
    stop: () => proxy.stop().then(() => broker.stop()),
  };
}

/** Runs the round's handler, and returns the result that both sides store. */
async function handleJob(round: Round): Promise<object> {
  await round.handle();
  return { url: "/exports/1042.zip" };
}
