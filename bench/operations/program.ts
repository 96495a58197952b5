/**
 * The child process of `operations.bench.ts`. Its arguments are a task (`bare`, `groups` or
 * `redrive`) and a Redis URL. Without a URL it does nothing, so that `bareLoop` can be imported.
 *
 * @module
 */

import process from "node:process";

const DLQ = "orders.dlq";
const PAGE_SIZE = 1_000;

/** The baseline: reads and parses every dead letter with ioredis alone, and returns the count. */
export async function bareLoop(url: string): Promise<number> {
  const { Redis } = await import("ioredis");
  const client = new Redis(url);
  let count = 0;
  for (let start = 0;; start += PAGE_SIZE) {
    const page = await client.lrange(DLQ, start, start + PAGE_SIZE - 1);
    for (const record of page) if (JSON.parse(record).dead_letter) count++;
    if (page.length < PAGE_SIZE) break;
  }
  await client.quit();
  return count;
}

const [, , task, url] = process.argv;
if (url !== undefined && task === "bare") await bareLoop(url);
else if (url !== undefined) {
  // These imports are dynamic so that the `bare` task does not pay for loading the library.
  const { BabelQueue } = await import("@bq/core");
  const { groups, planRedrive } = await import("@bq/core/operations");
  const { redis } = await import("@bq/redis");
  const bq = new BabelQueue(redis(url));
  if (task === "groups") await groups(bq, DLQ);
  else await (await planRedrive(bq, DLQ)).apply();
  await bq.close();
}
