/**
 * One of the worker processes that `limited_workers.ts` starts. It takes a `Plan` as a JSON
 * argument, consumes a Redis queue under a shared rate limit until it is empty, and prints a
 * `Report` as JSON.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { redis } from "@bq/redis";
import { openStore, type RecordedGrant, recordingStore, type StoreLocation } from "../fixture.ts";

/** The program's input. */
export interface Plan {
  readonly redisUrl: string;
  readonly queue: string;
  readonly urn: string;
  readonly store: StoreLocation;
  readonly max: number;
  readonly perMs: number;
  /** The worker starts consuming once this many workers are ready. */
  readonly workers: number;
}

/** The program's output. */
export interface Report {
  /** The time at which each handler started, in Unix milliseconds. */
  readonly starts: number[];
  readonly grants: RecordedGrant[];
}

const { redisUrl, queue, urn, store: storeLocation, max, perMs, workers }: Plan = JSON.parse(
  process.argv[2]!,
);
const report: Report = { starts: [], grants: [] };
const { store, close } = await openStore(storeLocation);
const bq = new BabelQueue(redis(redisUrl), {
  queue,
  deadLetter: true,
  concurrency: 10,
  rateLimit: { max, perMs, store: recordingStore(store, report.grants) },
});
bq.handle(urn, () => void report.starts.push(Date.now()));

async function countMessages(name: string): Promise<number> {
  const sizes = Object.values(await bq.size(name)).filter((size) => typeof size === "number");
  return sizes.reduce((sum, size) => sum + size, 0);
}

// Each worker announces itself on a second queue, so that they all start together.
await bq.publish(urn, {}, { queue: `${queue}-ready` });
while (await countMessages(`${queue}-ready`) < workers) await systemClock.sleep(10);

const stop = new AbortController();
const running = bq.run({ signal: stop.signal });
while (await countMessages(queue) > 0) await systemClock.sleep(200);
stop.abort();
await running;
await bq.close();
await close();
console.log(JSON.stringify(report));
