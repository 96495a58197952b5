/**
 * Measures how much CPU time the Redis server spends on a large message, with BullMQ and with each
 * of the transport's key layouts: `legacy` (plain lists) and `zset` (Laravel's sorted sets). Every
 * library has its default options, apart from the number of handlers.
 *
 * Each round empties the server, publishes about 50 MB one message at a time, and drains the queue
 * with ten empty handlers. Each body is a list of small objects. Figures are the user and system
 * time from `INFO cpu` (median of five rounds, after one warm-up round).
 *
 * BullMQ keeps completed jobs, so the cost of deleting them is not counted. `legacy` stores a
 * message twice while it is in flight. The documented figures are from Redis 8.8.0 on loopback,
 * without persistence, and BullMQ 6.7.0.
 *
 * Both layouts send the whole message to acknowledge it, while BullMQ sends only an id.
 *
 * @module
 */

import { BabelQueue } from "@bq/core";
import { redis, type RedisOptions } from "@bq/redis";
import { Queue, Worker } from "bullmq";
import { Redis } from "ioredis";
import { startRedis } from "../../tests/fixtures/brokers/mod.ts";
import { countdown, dataOf, median, URN } from "../support/load.ts";
import { platform, report } from "../support/measure.ts";
import { serverCpuUs } from "./server_cpu.ts";

const ROUNDS = 5;
const CONCURRENCY = 10;
const BYTES_PER_ROUND = 50_000_000;
const BODY_SIZES: readonly number[] = [100_000, 300_000, 1_000_000];
const QUEUE = "orders";

interface Library {
  /** Publishes `count` messages, one at a time. */
  publish(data: object, count: number): Promise<void>;
  /** Runs a worker with empty handlers until it has handled `count` messages. */
  consume(count: number): Promise<void>;
}

/** The server's CPU time per message, in microseconds. */
interface CostUs {
  readonly consuming: number;
  /** Publishing and consuming. */
  readonly total: number;
}

const broker = await startRedis({ own: true });
const adminClient = new Redis(broker.url);
const bullConnection = { host: "127.0.0.1", port: broker.port };

function ourLibrary(options: RedisOptions): Library {
  const createClient = (): BabelQueue =>
    new BabelQueue(redis({ url: broker.url, ...options }), { queue: QUEUE, onEvent() {} });
  return {
    async publish(data, count): Promise<void> {
      const bq = createClient();
      for (let sent = 0; sent < count; sent++) await bq.publish(URN, data);
      await bq.close();
    },
    async consume(count): Promise<void> {
      const bq = createClient();
      const { done, tick } = countdown(count);
      bq.handle(URN, () => tick());
      await Promise.all([bq.run({ concurrency: CONCURRENCY }), done.then(() => bq.close())]);
    },
  };
}

const bullMq: Library = {
  async publish(data, count): Promise<void> {
    const queue = new Queue(QUEUE, { connection: bullConnection });
    for (let sent = 0; sent < count; sent++) await queue.add("order", data);
    await queue.close();
  },
  async consume(count): Promise<void> {
    const { done, tick } = countdown(count);
    const worker = new Worker(QUEUE, () => Promise.resolve(tick()), {
      connection: bullConnection,
      concurrency: CONCURRENCY,
    });
    await done;
    await worker.close();
  },
};

/** Empties the server, fills a queue and drains it. Returns the server's cost per message. */
async function measureCost(library: Library, bodyBytes: number): Promise<CostUs> {
  const count = Math.round(BYTES_PER_ROUND / bodyBytes);
  await adminClient.flushall("SYNC");
  const startUs = await serverCpuUs(adminClient);
  await library.publish(dataOf(bodyBytes), count);
  const afterPublishUs = await serverCpuUs(adminClient);
  await library.consume(count);
  const endUs = await serverCpuUs(adminClient);
  return { consuming: (endUs - afterPublishUs) / count, total: (endUs - startUs) / count };
}

console.log(`Large bodies on ${platform}, ${ROUNDS} rounds: the server's CPU time per message`);
for (const bodyBytes of BODY_SIZES) {
  const costsByRound: Record<"base" | "legacy" | "zset", CostUs>[] = [];
  // `base` is BullMQ's cost, the baseline for both layouts.
  for (let round = 0; round <= ROUNDS; round++) {
    const costs = {
      base: await measureCost(bullMq, bodyBytes),
      legacy: await measureCost(ourLibrary({}), bodyBytes),
      zset: await measureCost(ourLibrary({ layout: "zset" }), bodyBytes),
    };
    // The first round only warms up.
    if (round > 0) costsByRound.push(costs);
  }
  for (const phase of ["total", "consuming"] as const) {
    const title = `${bodyBytes / 1_000} KB, ${phase}`;
    report(`${title}: BullMQ, µs`, median(costsByRound.map(({ base }) => base[phase])));
    for (const layout of ["legacy", "zset"] as const) {
      const ratios = costsByRound.map((costs) => costs[layout][phase] / costs.base[phase]);
      report(`${title}: ${layout}, times as much as BullMQ`, median(ratios));
    }
  }
}
adminClient.disconnect();
await broker.stop();
