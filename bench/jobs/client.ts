/**
 * The client and the handler that this directory's benchmarks share. They measure _jobs_: messages
 * whose state and result are recorded in a store.
 *
 * @module
 */

import { BabelQueue, describeEvent } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { redis } from "@bq/redis";
import { companionAt } from "../../tests/promises/companion_at.ts";

/** The URN of a parent job, which runs after all the jobs in its group have finished. */
export const PARENT_URN = "urn:babel:bench:report";
export const CONCURRENCY = 50;
const HANDLER_MS = 5;

/** A queue on Redis. Job state is stored at `storeUrl`, or by default in the same Redis. */
export interface QueueLocation {
  readonly url: string;
  readonly queue: string;
  readonly storeUrl?: string | undefined;
}

export interface Client {
  readonly bq: BabelQueue;
  readonly jobs: Jobs;
  close(): Promise<void>;
}

export function createClient({ url, queue, storeUrl }: QueueLocation): Client {
  const store = storeUrl === undefined ? undefined : companionAt(storeUrl);
  const bq = new BabelQueue(redis(url), {
    queue,
    companion: store?.companion ?? true,
    concurrency: CONCURRENCY,
    deadLetter: true,
    // Through a proxy, Redis has a second address, so it looks as if two brokers shared the store.
    // Ignore the resulting warning.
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

/** The job handler. It simulates a call to another service, and returns a small result. */
export async function work(): Promise<object> {
  await new Promise((resolve) => setTimeout(resolve, HANDLER_MS));
  return { url: "/exports/1042.zip" };
}
