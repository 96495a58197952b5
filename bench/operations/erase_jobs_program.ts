/**
 * Publishes the jobs for `erase.bench.ts`. Its arguments are a Redis URL and the `Load` as JSON.
 *
 * This is a process of its own, because on Linux a child's peak memory starts at its parent's size.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { redis } from "@bq/redis";
import { URN } from "../support/load.ts";

export interface Load {
  readonly jobCount: number;
  readonly erasedCustomer: number;
  /** One job in this many is the erased customer's. */
  readonly oneIn: number;
  readonly delayMs?: number | undefined;
}

const BATCH_SIZE = 1_000;

const [url, loadJson] = process.argv.slice(2) as [string, string];
const { jobCount, erasedCustomer, oneIn, delayMs }: Load = JSON.parse(loadJson);
const bq = new BabelQueue(redis(url), { companion: true });
const jobs = new Jobs(bq);
for (let first = 0; first < jobCount; first += BATCH_SIZE) {
  await Promise.all(Array.from({ length: BATCH_SIZE }, (_, index) => {
    const serial = first + index;
    const customer = serial % oneIn === 0 ? erasedCustomer : 8;
    return jobs.publish(URN, { customer, serial }, delayMs ? { delayMs } : {});
  }));
}
await bq.close();
