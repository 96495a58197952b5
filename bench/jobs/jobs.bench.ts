/**
 * Measures followed jobs beside BullMQ, a group beside single jobs, and the calls that watchers make.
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
import { clientOf, CONCURRENCY, PARENT, type Place, work } from "./client.ts";

const [ROUNDS, COUNT] = roundsAndJobs(3, 10_000);
const WORKERS = 4;
const WATCHERS = 1_000;
/** Watchers read more often at first, so their calls are counted after a while. In milliseconds. */
const [SETTLE_MS, WATCH_MS] = [3_000, 3_000];
const PAGE = 500;
const PROGRAM = fileURLToPath(new URL("./program.ts", import.meta.url));
const DATA = dataOf(0);

console.log(`Jobs on ${platform}`);
const broker = await startRedis({ own: true });
const distant = await atDistance(broker.port);
const distantUrl = broker.url.replace(`${broker.port}`, `${distant.port}`);
report(`jobs / BullMQ with results, ${AWAY}`, await ratioInTurn(ROUNDS, ourRate, bullRate));
await distant.stop();

const database = await startSql("postgres", { own: true });
for (const [name, storeUrl] of [["Redis", undefined], ["PostgreSQL", database.url]] as const) {
  const [singles, parts]: [number[], number[]] = [[], []];
  for (let round = 0; round < ROUNDS; round++) {
    singles.push(await fleetRate(newPlace(storeUrl), false));
    parts.push(await fleetRate(newPlace(storeUrl), true));
  }
  report(`single jobs a second, ${name}`, median(singles));
  report(`parts a second, ${name}`, median(parts));
  report(`a group of 10,000 parts / single jobs, ${name}`, median(parts) / median(singles));
  report(`calls a second of 1,000 watchers, ${name}`, await watchersCalls(newPlace(storeUrl)));
}
await database.stop();
await broker.stop();

function newPlace(storeUrl?: string): Place {
  return { url: broker.url, queue: `jobs-${crypto.randomUUID()}`, storeUrl };
}

async function publishSingles(jobs: Jobs, count: number): Promise<string[]> {
  const ids: string[] = [];
  while (ids.length < count) {
    const length = Math.min(PAGE, count - ids.length);
    ids.push(...await Promise.all(Array.from({ length }, () => jobs.publish(URN, DATA))));
  }
  return ids;
}

/** Returns a handler, and its rate from its first start to its last end. */
function metered(): { handler: () => Promise<object>; rate: Promise<number> } {
  const { done, tick } = countdown(COUNT);
  let sinceMs: number | undefined;
  return {
    handler: () => (sinceMs ??= performance.now(), work().finally(tick)),
    rate: done.then(() => perSecond(COUNT, performance.now() - sinceMs!)),
  };
}

async function ourRate(): Promise<number> {
  const place = newPlace();
  const [publisher, worker] = [clientOf(place), clientOf({ ...place, url: distantUrl })];
  await publishSingles(publisher.jobs, COUNT);
  const { handler, rate } = metered();
  worker.jobs.handle(URN, handler);
  const running = worker.bq.run();
  await rate;
  await Promise.all([worker.close(), publisher.close(), running]);
  return rate;
}

async function bullRate(): Promise<number> {
  const connect = (url: string): Redis => new Redis(url, { maxRetriesPerRequest: null });
  const [near, far] = [connect(broker.url), connect(distantUrl)];
  const queue = new Queue(newPlace().queue, { connection: near });
  await queue.addBulk(Array.from({ length: COUNT }, () => ({ name: "order", data: DATA })));
  const { handler, rate } = metered();
  const worker = new Worker(queue.name, handler, { connection: far, concurrency: CONCURRENCY });
  await rate;
  await Promise.all([worker.close(), queue.close()]);
  for (const client of [near, far]) client.disconnect();
  return rate;
}

/** Returns the rate of several worker processes, until the last single job has ended or the parent has started. */
async function fleetRate(place: Place, isGroup: boolean): Promise<number> {
  const { jobs, close } = clientOf(place);
  const after = Array.from({ length: COUNT }, () => ({ message: URN, data: DATA }));
  await (isGroup ? jobs.publish(PARENT, {}, { after }) : publishSingles(jobs, COUNT));
  await close();

  const [ready, end] = [countdown(WORKERS), Promise.withResolvers<void>()];
  let ended = 0;
  const hear = (line: string): void => {
    if (line === "ready") ready.tick();
    else if (line === "parent" || (!isGroup && (ended += Number(line)) >= COUNT)) end.resolve();
  };
  const args = [...platform === "deno" ? ["run", "-A"] : [], PROGRAM, JSON.stringify(place)];
  const workers = Array.from({ length: WORKERS }, () => {
    const child = spawn(process.execPath, args, { stdio: ["pipe", "pipe", "inherit"] });
    createInterface({ input: child.stdout }).on("line", hear);
    return child;
  });
  await ready.done;
  const sinceMs = performance.now();
  for (const { stdin } of workers) stdin.write("go\n");
  await end.promise;
  const rate = perSecond(COUNT, performance.now() - sinceMs);
  await Promise.all(workers.map((child) => (child.stdin.end(), once(child, "exit"))));
  return rate;
}

/** Each watcher follows a job of its own, and they start one after another, as requests would. */
async function watchersCalls(place: Place): Promise<number> {
  const { bq, jobs, close } = clientOf(place);
  const ending = new AbortController();
  const watchers: Promise<unknown>[] = [];
  for (const id of await publishSingles(jobs, WATCHERS)) {
    watchers.push(Array.fromAsync(jobs.watch(id, { signal: ending.signal })));
    await systemClock.sleep(1);
  }
  await systemClock.sleep(SETTLE_MS);
  const { calls } = await bq.internals.companion as Link;
  const call = calls.call.bind(calls);
  let count = 0;
  calls.call = (...given) => (count++, call(...given));
  await systemClock.sleep(WATCH_MS);
  const rate = perSecond(count, WATCH_MS);
  ending.abort();
  await Promise.all(watchers);
  await close();
  return rate;
}
