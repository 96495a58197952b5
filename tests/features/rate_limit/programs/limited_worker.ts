/**
 * One of several workers on Redis that share a rate limit. It takes its plan as JSON, works until the queue is
 * empty, and prints its starts.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { redis } from "@bq/redis";
import { type Granted, openStore, recordingStore, type StorePlace } from "../fixture.ts";

/** The plan of the program. */
export interface Plan {
  readonly redisUrl: string;
  readonly queue: string;
  readonly urn: string;
  readonly store: StorePlace;
  readonly max: number;
  readonly perMs: number;
  /** It starts when so many workers are ready. */
  readonly workers: number;
}

/** The output of the program. */
export interface Report {
  /** The time at which each handler started, in Unix milliseconds. */
  readonly starts: number[];
  readonly grants: Granted[];
}

const { redisUrl, queue, urn, store: place, max, perMs, workers }: Plan = JSON.parse(
  process.argv[2]!,
);
const report: Report = { starts: [], grants: [] };
const { store, close } = await openStore(place);
const bq = new BabelQueue(redis(redisUrl), {
  queue,
  deadLetter: true,
  concurrency: 10,
  rateLimit: { max, perMs, store: recordingStore(store, report.grants) },
});
bq.handle(urn, () => void report.starts.push(Date.now()));

async function sizeOf(name: string): Promise<number> {
  const sizes = Object.values(await bq.size(name)).filter((size) => typeof size === "number");
  return sizes.reduce((sum, size) => sum + size, 0);
}

await bq.publish(urn, {}, { queue: `${queue}-ready` });
while (await sizeOf(`${queue}-ready`) < workers) await systemClock.sleep(10);
const stop = new AbortController();
const running = bq.run({ signal: stop.signal });
while (await sizeOf(queue) > 0) await systemClock.sleep(200);
stop.abort();
await running;
await bq.close();
await close();
console.log(JSON.stringify(report));
