/**
 * The programs of `operations.bench.ts`: `bare`, `groups` or `redrive`, on the Redis of the second argument.
 *
 * @module
 */

import process from "node:process";

const DLQ = "orders.dlq";
const PAGE = 1_000;

/** Reads and parses every record with ioredis; returns their number. */
export async function bareLoop(url: string): Promise<number> {
  const { Redis } = await import("ioredis");
  const client = new Redis(url);
  let count = 0;
  for (let start = 0;; start += PAGE) {
    const page = await client.lrange(DLQ, start, start + PAGE - 1);
    for (const record of page) if (JSON.parse(record).dead_letter) count++;
    if (page.length < PAGE) break;
  }
  await client.quit();
  return count;
}

const [, , task, url] = process.argv;
if (url !== undefined && task === "bare") await bareLoop(url);
else if (url !== undefined) {
  // The bare program must not pay for loading the library.
  const { BabelQueue } = await import("@bq/core");
  const { groups, planRedrive } = await import("@bq/core/operations");
  const { redis } = await import("@bq/redis");
  const bq = new BabelQueue(redis(url));
  if (task === "groups") await groups(bq, DLQ);
  else await (await planRedrive(bq, DLQ)).apply();
  await bq.close();
}
