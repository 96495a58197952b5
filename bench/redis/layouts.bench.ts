/**
 * Measures the Redis server's CPU time per message, with many messages in flight and with large
 * bodies, under both key layouts: `legacy` (plain lists) and `zset` (Laravel's sorted sets).
 *
 * Handlers wait for a random time, so they finish out of order.
 *
 * `legacy` becomes more expensive with large bodies, or above about 1,000 messages in flight per
 * queue. `zset` is then cheaper, but has no headers, and every service on the queue must support
 * it. The alternatives are to use several queues, and to send a reference instead of a large body.
 *
 * @module
 */

import { BabelQueue } from "@bq/core";
import { redis } from "@bq/redis";
import { Redis } from "ioredis";
import { startRedis } from "../../tests/fixtures/brokers/mod.ts";
import { countdown, dataOf, median, URN } from "../support/load.ts";
import { platform, report } from "../support/measure.ts";
import { serverCpuUs } from "./server_cpu.ts";

const ROUNDS = 3;

/**
 * Each handler sleeps for one to two times `waitMs`, so handlers finish out of order. `pad` is the
 * approximate number of extra bytes in each payload.
 */
const SCENARIOS = [
  { title: "100 handlers, 0.3 KB", concurrency: 100, count: 5_000, pad: 0, waitMs: 5 },
  { title: "1,000 handlers, 0.3 KB", concurrency: 1_000, count: 5_000, pad: 0, waitMs: 50 },
  { title: "5,000 handlers, 0.3 KB", concurrency: 5_000, count: 15_000, pad: 0, waitMs: 250 },
  { title: "10 handlers, 1 MB", concurrency: 10, count: 50, pad: 1_000_000, waitMs: 5 },
] as const;

const broker = await startRedis({ own: true });
const adminClient = new Redis(broker.url);

/** Fills a queue and drains it. Returns the server's CPU time per message during the draining. */
async function measureCpuUs(
  layout: "legacy" | "zset",
  { concurrency, count, pad, waitMs }: typeof SCENARIOS[number],
): Promise<number> {
  const queue = crypto.randomUUID();
  const bq = new BabelQueue(redis({ url: broker.url, layout }), { queue, onEvent() {} });
  const batch = Array(pad > 0 ? 10 : 500).fill({ message: URN, data: dataOf(pad) });
  for (let sent = 0; sent < count; sent += batch.length) await bq.publishMany(batch);
  const { done, tick } = countdown(count);
  bq.handle(URN, async () => {
    await new Promise((resolve) => setTimeout(resolve, waitMs * (1 + Math.random())));
    tick();
  });
  const cpuAtStartUs = await serverCpuUs(adminClient);
  await Promise.all([bq.run({ concurrency }), done.then(() => bq.close())]);
  return (await serverCpuUs(adminClient) - cpuAtStartUs) / count;
}

console.log(`Redis layouts on ${platform}, ${ROUNDS} rounds: µs of the server's CPU a message`);
for (const scenario of SCENARIOS) {
  for (const layout of ["legacy", "zset"] as const) {
    const costsUs: number[] = [];
    for (let round = 0; round < ROUNDS; round++) costsUs.push(await measureCpuUs(layout, scenario));
    report(`${layout}, ${scenario.title}`, median(costsUs));
  }
}
adminClient.disconnect();
await broker.stop();
