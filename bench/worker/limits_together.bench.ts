/**
 * Measures how much of a shared quota three workers use when they also have priorities and shared
 * caps, with Redis at several distances. BullMQ runs beside them, with its limiter, its priorities
 * and its global concurrency. It has no cap for each customer.
 *
 * One job in 15 takes a second, and the others 10 ms. The first third of the backlog is urgent. The
 * workers share one process, which is mostly idle.
 *
 * The quota's _use_ is its period, divided by the mean time from a start to the one that gets the
 * same place in the next period. It covers `MEASURED_MS`, after a warm-up.
 *
 * @module
 */

import { BabelQueue, type RunOptions } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { Jobs } from "@bq/core/jobs";
import { redis } from "@bq/redis";
import { Queue, Worker } from "bullmq";
import { startRedis } from "../../tests/fixtures/brokers/mod.ts";
import { atDistance } from "../support/distance.ts";
import { URN } from "../support/load.ts";
import { platform, report } from "../support/measure.ts";

const WORKER_COUNT = 3;
const DISTANCES_MS = [2, 20, 50];
const QUOTA = { max: 10, perMs: 1_000 };
const CAPS = { max: 6, perKey: 2 };
const SLOTS = 4;
const COST = 100;
const WARM_UP_MS = 3_000;
const MEASURED_MS = 15_000;
const BACKLOG = Array.from({ length: 240 }, (_, n) => ({
  customer: n % 5,
  isUrgent: n < 80,
  ms: n % 15 === 0 ? 1_000 : 10,
}));

type Work = (ms: number) => Promise<void>;
type Stop = () => Promise<unknown>;

/** The proxies give one Redis several addresses, of which the companion would warn. */
const CLIENT_OPTIONS = { companion: true, onEvent(): void {} } as const;

const server = await startRedis({ own: true });
let runCount = 0;

console.log(`${WORKER_COUNT} workers, ${QUOTA.max} starts a second, on ${platform}`);
try {
  for (const distanceMs of DISTANCES_MS) {
    const { port, stop } = await atDistance(server.port, distanceMs);
    const away = `${distanceMs} ms away`;
    await measure(`the quota alone, ${away}`, (work) => startOurs(port, work, "alone"));
    await measure(`with priorities and caps, ${away}`, (work) => startOurs(port, work, "together"));
    await measure(`the same with a cost, ${away}`, (work) => startOurs(port, work, "cost"));
    await measure(`BullMQ, ${away}`, (work) => startBullMq(port, work));
    await stop();
  }
} finally {
  await server.stop();
}

async function measure(title: string, start: (work: Work) => Promise<Stop>): Promise<void> {
  const allStartsMs: number[] = [];
  const stop = await start((ms) => {
    allStartsMs.push(performance.now());
    return systemClock.sleep(ms);
  });
  const fromMs = performance.now() + WARM_UP_MS;
  await systemClock.sleep(WARM_UP_MS + MEASURED_MS);
  const startsMs = allStartsMs.filter((atMs) => atMs >= fromMs);
  await stop();

  const periodsMs = startsMs.slice(QUOTA.max).map((atMs, index) => atMs - startsMs[index]!);
  const meanMs = periodsMs.reduce((sum, ms) => sum + ms, 0) / periodsMs.length;
  report(`% used, ${title}`, 100 * QUOTA.perMs / meanMs);
  report(`  shortest time for ${QUOTA.max + 1} starts, in ms`, Math.min(...periodsMs));
}

async function startOurs(
  port: number,
  work: Work,
  limits: "alone" | "together" | "cost",
): Promise<Stop> {
  const [paid, free] = [`paid-${runCount}`, `free-${runCount++}`];
  const publisher = new BabelQueue(redis(server.url), CLIENT_OPTIONS);
  const jobs = new Jobs(publisher);
  await Promise.all(BACKLOG.map((data) => {
    const queue = data.isUrgent && limits !== "alone" ? paid : free;
    return jobs.publish(URN, data, { queue });
  }));
  await publisher.close();

  const costs = limits === "cost" && { max: QUOTA.max * COST, cost: (): number => COST };
  const rateLimit = { ...QUOTA, shared: true, ...costs };
  const options: RunOptions = limits === "alone" ? { queue: free, concurrency: SLOTS } : {
    priority: [paid, free],
    concurrency: { max: SLOTS, key: ({ data }) => data["customer"], shared: CAPS },
  };
  const workers = Array.from({ length: WORKER_COUNT }, () => {
    const bq = new BabelQueue(redis(`redis://127.0.0.1:${port}`), CLIENT_OPTIONS);
    new Jobs(bq).handle(URN, (data) => work(data["ms"] as number));
    void bq.run({ ...options, rateLimit });
    return bq;
  });
  return () => Promise.all(workers.map((bq) => bq.close()));
}

async function startBullMq(port: number, work: Work): Promise<Stop> {
  const name = `bullmq-${runCount++}`;
  const queue = new Queue(name, { connection: { host: "127.0.0.1", port: server.port } });
  await queue.setGlobalConcurrency(CAPS.max);
  await queue.addBulk(
    BACKLOG.map((data) => ({ name: "page", data, opts: { priority: data.isUrgent ? 1 : 2 } })),
  );
  await queue.close();

  const options = {
    connection: { host: "127.0.0.1", port, maxRetriesPerRequest: null },
    concurrency: SLOTS,
    limiter: { max: QUOTA.max, duration: QUOTA.perMs },
  };
  const workers = Array.from(
    { length: WORKER_COUNT },
    () => new Worker(name, ({ data }) => work(data.ms), options),
  );
  return () => Promise.all(workers.map((worker) => worker.close()));
}
