/**
 * Measures the Redis server's work while a worker drains a queue: its LRANGE calls per message, and
 * its CPU time compared with a bare loop of LMOVE and LREM. A call reserves about 256 KB, so the
 * largest orders, of about 180 KB, show whether the script reads a message that it then leaves out.
 *
 * @module
 */

import { BabelQueue } from "@bq/core";
import { redis } from "@bq/redis";
import { Redis } from "ioredis";
import { startRedis } from "../../tests/fixtures/brokers/redis.ts";
import { URN } from "../support/load.ts";
import { platform, ratioInTurn, report } from "../support/measure.ts";
import { ORDER_SIZES, orderOf } from "../support/orders.ts";
import { serverCpuUs } from "./server_cpu.ts";

const ROUNDS = 3;
const LOADS = [
  { size: "small", lineCount: ORDER_SIZES.small, count: 2_000 },
  { size: "large", lineCount: ORDER_SIZES.large, count: 100 },
  { size: "very large", lineCount: 3 * ORDER_SIZES.large, count: 40 },
] as const;

const broker = await startRedis({ own: true });
const adminClient = new Redis(broker.url);
const bq = new BabelQueue(redis(broker.url), { queue: "orders", deadLetter: true });
bq.handle(URN, () => {});

async function bareDrain(count: number): Promise<void> {
  for (let done = 0; done < count; done++) {
    const body = await adminClient.lmoveBuffer("orders", "orders:bare", "LEFT", "RIGHT");
    await adminClient.lrem("orders:bare", 1, body!);
  }
}

console.log(`Reads on ${platform}, ${ROUNDS} rounds: the server's work`);
for (const { size, lineCount, count } of LOADS) {
  const messages = Array.from(
    { length: count },
    (_, serial) => ({ message: URN, data: orderOf(serial, lineCount) }),
  );
  const serverUsOf = async (drain: () => Promise<unknown>): Promise<number> => {
    await bq.publishMany(messages);
    await adminClient.config("RESETSTAT");
    const startUs = await serverCpuUs(adminClient);
    await drain();
    return await serverCpuUs(adminClient) - startUs;
  };
  const ratio = await ratioInTurn(
    ROUNDS,
    () => serverUsOf(() => bq.consume({ concurrency: 20, maxMessages: count })),
    () => serverUsOf(() => bareDrain(count)),
  );
  // The worker ran last, so the statistics are its own.
  const [, reads] = /cmdstat_lrange:calls=(\d+)/.exec(await adminClient.info("commandstats"))!;
  report(`${size} orders: LRANGE calls per message`, Number(reads) / count);
  report(`${size} orders: times as much CPU time as the bare loop`, ratio);
}

await bq.close();
adminClient.disconnect();
await broker.stop();
