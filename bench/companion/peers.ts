/**
 * Delayed messages with this library and with BullMQ. Each has its default options, but for the number of handlers.
 *
 * @module
 */

import { BabelQueue } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { companionAdmin } from "@bq/core/companion";
import { redis } from "@bq/redis";
import { dataOf, URN } from "../support/load.ts";

/** The one queue, and the name of its list in this library. */
export const QUEUE = "reminders";
const CONCURRENCY = 50;
const DATA: object = dataOf(0);

/** Stores delayed messages. */
export interface Producer {
  /** Stores `count` messages at once. Each has its time in `dueAtMs`. */
  add(count: number, delayMs: number): Promise<unknown>;
  close(): Promise<void>;
}

/** One library. */
export interface DelayPeer {
  producer(port: number): Promise<Producer>;
  /** Connects a worker. The result starts it. */
  worker(port: number, handle: (dueAtMs: number) => void): Promise<() => () => Promise<void>>;
}

function client(port: number): BabelQueue {
  const options = { queue: QUEUE, companion: true, deadLetter: true } as const;
  return new BabelQueue(redis(`redis://127.0.0.1:${port}`), options);
}

function dataFor(delayMs: number): Record<string, unknown> {
  return { ...DATA, dueAtMs: Date.now() + delayMs };
}

const ours: DelayPeer = {
  producer(port) {
    const bq = client(port);
    return Promise.resolve({
      add: (length, delayMs) =>
        Promise.all(Array.from({ length }, () => bq.publish(URN, dataFor(delayMs), { delayMs }))),
      close: () => bq.close(),
    });
  },
  async worker(port, handle) {
    const bq = client(port);
    bq.handle(URN, ({ dueAtMs }) => handle(dueAtMs as number));
    await bq.size(QUEUE);
    return () => {
      const running = bq.run({ concurrency: CONCURRENCY });
      return async () => void await Promise.all([bq.close(), running]);
    };
  },
};

/** Releases due timers as `bq timers run` does, until the check is true. Returns the time, in milliseconds. */
export async function release(port: number, isDone: () => Promise<boolean>): Promise<number> {
  const bq = client(port);
  const admin = await companionAdmin(bq);
  await bq.size(QUEUE);
  const sinceMs = performance.now();
  const over = new AbortController();
  const running = admin.runTimers({ queues: [QUEUE], signal: over.signal });
  while (!await isDone()) await systemClock.sleep(10);
  const tookMs = performance.now() - sinceMs;
  over.abort();
  await running;
  await bq.close();
  return tookMs;
}

/** It is loaded at its use, so that it does not count in the memory of the other worker. */
const bullmq: DelayPeer = {
  async producer(port) {
    const { Queue } = await import("bullmq");
    const queue = new Queue(QUEUE, { connection: { host: "127.0.0.1", port } });
    return {
      add: (length, delay) =>
        queue.addBulk(
          Array.from({ length }, () => ({ name: "order", data: dataFor(delay), opts: { delay } })),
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

/** The libraries, by their names in the titles. */
export const PEERS: Readonly<Record<string, DelayPeer>> = { ours, BullMQ: bullmq };
