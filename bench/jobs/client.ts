/**
 * The client and the job of the benches of jobs.
 *
 * @module
 */

import { BabelQueue, describeEvent } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { redis } from "@bq/redis";
import { companionAt } from "../../tests/promises/companion_at.ts";

export const PARENT = "urn:babel:bench:report";
export const CONCURRENCY = 50;
const HANDLER_MS = 5;

/** A queue on Redis. Without `storeUrl`, that Redis is also the companion. */
export interface Place {
  readonly url: string;
  readonly queue: string;
  readonly storeUrl?: string | undefined;
}

export interface Client {
  readonly bq: BabelQueue;
  readonly jobs: Jobs;
  close(): Promise<void>;
}

export function clientOf({ url, queue, storeUrl }: Place): Client {
  const store = storeUrl === undefined ? undefined : companionAt(storeUrl);
  const bq = new BabelQueue(redis(url), {
    queue,
    companion: store?.companion ?? true,
    concurrency: CONCURRENCY,
    deadLetter: true,
    // The proxy gives one Redis a second address, which looks like a second broker.
    onEvent(event): void {
      if (
        event.level === "error" || (event.type === "warning" && event.code !== "companionShared")
      ) {
        console.error(describeEvent(event));
      }
    },
  });
  return { bq, jobs: new Jobs(bq), close: () => bq.close().then(store?.close) };
}

/** Waits as a call of another service would, and returns a small result. */
export async function work(): Promise<object> {
  await new Promise((resolve) => setTimeout(resolve, HANDLER_MS));
  return { url: "/exports/1042.zip" };
}
