/**
 * Measures _jobs_, which are messages whose state and result are recorded in a store:
 *
 * - one worker's throughput, compared with BullMQ's;
 * - the throughput of a _group_, in which a _parent_ job waits for many _parts_, compared with that
 *   of independent (_single_) jobs;
 * - the store calls made by 1,000 watchers, each of which follows one job with `jobs.watch`.
 *
 * @module
 */

import { spawn } from "node:child_process";
import { once } from "node:events";
import process from "node:process";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { systemClock } from "@bq/core/codec";
import type { Jobs } from "@bq/core/jobs";
import { Queue, Worker } from "bullmq";
import { Redis } from "ioredis";
import type { Link } from "../../features/companion/link.ts";
import { startRedis, startSql } from "../../tests/fixtures/brokers/mod.ts";
import { atDistance, AWAY } from "../support/distance.ts";
import { countdown, dataOf, median, perSecond, URN } from "../support/load.ts";
import { platform, ratioInTurn, report } from "../support/measure.ts";
import { roundsAndJobs } from "../support/rounds.ts";
import { CONCURRENCY, createClient, PARENT_URN, type QueueLocation, work } from "./client.ts";

const [ROUNDS, JOB_COUNT] = roundsAndJobs(3, 10_000);
const WORKER_COUNT = 4;
const WATCHER_COUNT = 1_000;
/** Watchers poll more often at first, so counting starts only after `WARM_UP_MS`. */
const [WARM_UP_MS, WATCH_MS] = [3_000, 3_000];
const BATCH_SIZE = 500;
const PROGRAM = fileURLToPath(new URL("./program.ts", import.meta.url));
const DATA = dataOf(0);

console.log(`Jobs on ${platform}`);
const broker = await startRedis({ own: true });
const proxy = await atDistance(broker.port);
const proxyUrl = broker.url.replace(`${broker.port}`, `${proxy.port}`);
report(`jobs / BullMQ with results, ${AWAY}`, await ratioInTurn(ROUNDS, ourRate, bullMqRate));
await proxy.stop();

const database = await startSql("postgres", { own: true });
for (const [name, storeUrl] of [["Redis", undefined], ["PostgreSQL", database.url]] as const) {
  const [singleRates, partRates]: [number[], number[]] = [[], []];
  for (let round = 0; round < ROUNDS; round++) {
    singleRates.push(await fleetRate(newLocation(storeUrl), false));
    partRates.push(await fleetRate(newLocation(storeUrl), true));
  }
  report(`single jobs a second, ${name}`, median(singleRates));
  report(`parts a second, ${name}`, median(partRates));
  report(
    `a group of ${JOB_COUNT.toLocaleString("en")} parts / single jobs, ${name}`,
    median(partRates) / median(singleRates),
  );
  report(`calls a second of 1,000 watchers, ${name}`, await watcherCallRate(newLocation(storeUrl)));
}
await database.stop();
await broker.stop();

function newLocation(storeUrl?: string): QueueLocation {
  return { url: broker.url, queue: `jobs-${crypto.randomUUID()}`, storeUrl };
}

async function publishSingleJobs(jobs: Jobs, count: number): Promise<string[]> {
  const ids: string[] = [];
  while (ids.length < count) {
    const length = Math.min(BATCH_SIZE, count - ids.length);
    ids.push(...await Promise.all(Array.from({ length }, () => jobs.publish(URN, DATA))));
  }
  return ids;
}

/** Returns a handler, and its jobs per second from the first job's start to the last job's end. */
function createMeteredHandler(): { handler: () => Promise<object>; rate: Promise<number> } {
  const { done, tick } = countdown(JOB_COUNT);
  let startMs: number | undefined;
  return {
    handler: () => (startMs ??= performance.now(), work().finally(tick)),
    rate: done.then(() => perSecond(JOB_COUNT, performance.now() - startMs!)),
  };
}

async function ourRate(): Promise<number> {
  const location = newLocation();
  const [publisher, worker] = [
    createClient(location),
    createClient({ ...location, url: proxyUrl }),
  ];
  await publishSingleJobs(publisher.jobs, JOB_COUNT);
  const { handler, rate } = createMeteredHandler();
  worker.jobs.handle(URN, handler);
  const running = worker.bq.run();
  await rate;
  await Promise.all([worker.close(), publisher.close(), running]);
  return rate;
}

async function bullMqRate(): Promise<number> {
  const connect = (url: string): Redis => new Redis(url, { maxRetriesPerRequest: null });
  const [direct, proxied] = [connect(broker.url), connect(proxyUrl)];
  const queue = new Queue(newLocation().queue, { connection: direct });
  await queue.addBulk(Array.from({ length: JOB_COUNT }, () => ({ name: "order", data: DATA })));
  const { handler, rate } = createMeteredHandler();
  const worker = new Worker(queue.name, handler, { connection: proxied, concurrency: CONCURRENCY });
  await rate;
  await Promise.all([worker.close(), queue.close()]);
  for (const client of [direct, proxied]) client.disconnect();
  return rate;
}

/**
 * Returns the jobs per second of several worker processes (`program.ts`). The timing stops when the
 * last independent job has finished or, for a group, when the parent starts.
 */
async function fleetRate(location: QueueLocation, isGroup: boolean): Promise<number> {
  const { jobs, close } = createClient(location);
  const parts = Array.from({ length: JOB_COUNT }, () => ({ message: URN, data: DATA }));
  await (isGroup
    ? jobs.publish(PARENT_URN, {}, { after: parts })
    : publishSingleJobs(jobs, JOB_COUNT));
  await close();

  const [workersReady, allDone] = [countdown(WORKER_COUNT), Promise.withResolvers<void>()];
  let finishedCount = 0;
  // A worker prints "ready" once connected, "parent" when it starts the parent job, and otherwise
  // the number of jobs that it has finished since its previous line of that kind.
  const onWorkerLine = (line: string): void => {
    if (line === "ready") workersReady.tick();
    else if (line === "parent" || (!isGroup && (finishedCount += Number(line)) >= JOB_COUNT)) {
      allDone.resolve();
    }
  };
  const args = [...platform === "deno" ? ["run", "-A"] : [], PROGRAM, JSON.stringify(location)];
  const workers = Array.from({ length: WORKER_COUNT }, () => {
    const child = spawn(process.execPath, args, { stdio: ["pipe", "pipe", "inherit"] });
    createInterface({ input: child.stdout }).on("line", onWorkerLine);
    return child;
  });
  await workersReady.done;
  const startMs = performance.now();
  for (const { stdin } of workers) stdin.write("go\n");
  await allDone.promise;
  const rate = perSecond(JOB_COUNT, performance.now() - startMs);
  await Promise.all(workers.map((child) => (child.stdin.end(), once(child, "exit"))));
  return rate;
}

/** Returns the watchers' store calls per second. Their starts are staggered, like real requests. */
async function watcherCallRate(location: QueueLocation): Promise<number> {
  const { bq, jobs, close } = createClient(location);
  const stopController = new AbortController();
  const watchers: Promise<unknown>[] = [];
  for (const id of await publishSingleJobs(jobs, WATCHER_COUNT)) {
    watchers.push(Array.fromAsync(jobs.watch(id, { signal: stopController.signal })));
    await systemClock.sleep(1);
  }
  await systemClock.sleep(WARM_UP_MS);
  // Count the store calls by wrapping the internal method that makes them.
  const { calls } = await bq.internals.companion as Link;
  const originalCall = calls.call.bind(calls);
  let callCount = 0;
  calls.call = (...args) => (callCount++, originalCall(...args));
  await systemClock.sleep(WATCH_MS);
  const rate = perSecond(callCount, WATCH_MS);
  stopController.abort();
  await Promise.all(watchers);
  await close();
  return rate;
}
