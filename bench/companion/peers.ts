/**
 * Gives this library and BullMQ one interface for delayed messages, for `companion.bench.ts` and
 * its worker process. Both workers use default options, except for their concurrency.
 *
 * @module
 */

import { BabelQueue } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { companionAdmin } from "@bq/core/companion";
import { redis } from "@bq/redis";
import { dataOf, URN } from "../support/load.ts";

/** The queue's name. For this library, it is also the key of the queue's Redis list. */
export const QUEUE = "reminders";
const CONCURRENCY = 50;
const DATA: object = dataOf(0);

/** Stores delayed messages. */
export interface Producer {
  /** Stores a batch of `count` messages. Each payload has its due time in `dueAtMs`. */
  add(count: number, delayMs: number): Promise<unknown>;
  close(): Promise<void>;
}

/** One of the compared libraries. */
export interface DelayPeer {
  producer(port: number): Promise<Producer>;
  /** Connects a worker, and resolves to its `start` function. `start` returns a `stop` function. */
  worker(port: number, handle: (dueAtMs: number) => void): Promise<() => () => Promise<void>>;
}

function createClient(port: number): BabelQueue {
  const options = { queue: QUEUE, companion: true, deadLetter: true } as const;
  return new BabelQueue(redis(`redis://127.0.0.1:${port}`), options);
}

function payload(delayMs: number): Record<string, unknown> {
  return { ...DATA, dueAtMs: Date.now() + delayMs };
}

const ours: DelayPeer = {
  producer(port) {
    const bq = createClient(port);
    return Promise.resolve({
      add: (length, delayMs) =>
        Promise.all(Array.from({ length }, () => bq.publish(URN, payload(delayMs), { delayMs }))),
      close: () => bq.close(),
    });
  },
  async worker(port, handle) {
    const bq = createClient(port);
    bq.handle(URN, ({ dueAtMs }) => handle(dueAtMs as number));
    // This query only opens the connection, so that connecting is not timed.
    await bq.size(QUEUE);
    return () => {
      const running = bq.run({ concurrency: CONCURRENCY });
      return async () => void await Promise.all([bq.close(), running]);
    };
  },
};

/**
 * Moves due _timers_ (this library's delayed messages) into the queue, as `bq timers run` does,
 * until `isDone` returns true. Returns the elapsed milliseconds.
 */
export async function timeRelease(port: number, isDone: () => Promise<boolean>): Promise<number> {
  const bq = createClient(port);
  const admin = await companionAdmin(bq);
  await bq.size(QUEUE);
  const startMs = performance.now();
  const stopController = new AbortController();
  const running = admin.runTimers({ queues: [QUEUE], signal: stopController.signal });
  while (!await isDone()) await systemClock.sleep(10);
  const elapsedMs = performance.now() - startMs;
  stopController.abort();
  await running;
  await bq.close();
  return elapsedMs;
}

/** Imports BullMQ on first use, so that it adds no memory to the process that runs our worker. */
const bullmq: DelayPeer = {
  async producer(port) {
    const { Queue } = await import("bullmq");
    const queue = new Queue(QUEUE, { connection: { host: "127.0.0.1", port } });
    return {
      add: (length, delay) =>
        queue.addBulk(
          Array.from({ length }, () => ({ name: "order", data: payload(delay), opts: { delay } })),
        ),
      close: () => queue.close(),
    };
  },
  async worker(port, handle) {
    const { Worker } = await import("bullmq");
    const worker = new Worker(QUEUE, ({ data }) => Promise.resolve(handle(data.dueAtMs)), {
      connection: { host: "127.0.0.1", port, maxRetriesPerRequest: null },
      concurrency: CONCURRENCY,
      autorun: false,
    });
    await worker.waitUntilReady();
    return () => {
      void worker.run();
      return () => worker.close();
    };
  },
};

/** The compared libraries, keyed by the names used in the report. */
export const LIBRARIES: Readonly<Record<string, DelayPeer>> = { ours, BullMQ: bullmq };
