/**
 * Measures how fully busy workers use a cap in `concurrency.shared`, and what it costs the
 * _companion_, the store that holds the cap. BullMQ's global concurrency runs beside it.
 *
 * Three processes work on a backlog with handlers that sleep for 200 ms. The queue is on Redis, and
 * the companion on the same Redis or on PostgreSQL. Both servers are 2 ms away. Each figure covers
 * one period of ten seconds, after a warm-up.
 *
 * - The cap's _use_ is the handlers' total running time, divided by the cap times the period.
 * - A _store call_ is a call of a method of the companion's store, in any of the processes.
 * - BullMQ checks its cap in the scripts that fetch jobs, so it has no such calls to count.
 *
 * @module
 */

import { spawn } from "node:child_process";
import { once } from "node:events";
import process from "node:process";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { BabelQueue } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { redis } from "@bq/redis";
import { Queue } from "bullmq";
import { startRedis, startSql } from "../../tests/fixtures/brokers/mod.ts";
import { atDistance, AWAY } from "../support/distance.ts";
import { URN } from "../support/load.ts";
import { platform, report } from "../support/measure.ts";
import type { WorkerLog, WorkerSetup } from "./shared_cap_program.ts";

const PROCESS_COUNT = 3;
const HANDLER_MS = 200;
const CAPS = [1, 10];
const WARM_UP_MS = 2_000;
const PERIOD_MS = 10_000;
/** The backlog lasts this long, so that it also covers the start of the processes. */
const BACKLOG_MS = 60_000;

const redisServer = await startRedis({ own: true });
const postgres = await startSql("postgres", { own: true });
const redisProxy = await atDistance(redisServer.port);
const postgresProxy = await atDistance(postgres.port);
const postgresUrl = Object.assign(new URL(postgres.url), { port: postgresProxy.port }).href;

console.log(`${PROCESS_COUNT} processes, ${HANDLER_MS} ms handlers, ${AWAY}, on ${platform}`);
try {
  for (const cap of CAPS) {
    for (const name of ["Redis", "PostgreSQL", "BullMQ"]) {
      await measure(`cap of ${cap}, ${name}`, {
        library: name === "BullMQ" ? name : "ours",
        queue: `${name}-${cap}`,
        redisPort: redisProxy.port,
        postgresUrl: name === "PostgreSQL" ? postgresUrl : undefined,
        cap,
        handlerMs: HANDLER_MS,
      });
    }
  }
} finally {
  await Promise.all([redisProxy.stop(), postgresProxy.stop()]);
  await Promise.all([redisServer.stop(), postgres.stop()]);
}

async function measure(title: string, setup: WorkerSetup): Promise<void> {
  await fillQueue(setup);
  const stops = await Promise.all(Array.from({ length: PROCESS_COUNT }, () => startWorker(setup)));
  const fromMs = Date.now() + WARM_UP_MS;
  const untilMs = fromMs + PERIOD_MS;
  await systemClock.sleep(WARM_UP_MS + PERIOD_MS);
  const logs = await Promise.all(stops.map((stop) => stop()));

  const runs = logs.flatMap(({ runs }) => runs);
  const busyMs = runs.reduce(
    (sum, [startMs, endMs]) =>
      sum + Math.max(0, Math.min(endMs, untilMs) - Math.max(startMs, fromMs)),
    0,
  );
  report(`% used, ${title}`, 100 * busyMs / (setup.cap * PERIOD_MS));
  report("  most handlers at a time", peakOf(runs));
  if (setup.library !== "ours") return;
  const calls = logs.flatMap(({ calls }) => calls)
    .filter(({ atMs }) => atMs >= fromMs && atMs < untilMs);
  const capCalls = calls.filter(({ isForCap }) => isForCap);
  report("  store calls per second, for the cap", capCalls.length / (PERIOD_MS / 1_000));
  report("  store calls per second, for any purpose", calls.length / (PERIOD_MS / 1_000));
}

async function fillQueue({ library, queue, cap }: WorkerSetup): Promise<void> {
  const length = cap * BACKLOG_MS / HANDLER_MS;
  if (library === "ours") {
    const bq = new BabelQueue(redis(redisServer.url), { queue });
    await bq.publishMany(Array.from({ length }, () => ({ message: URN, data: {} })));
    return await bq.close();
  }
  const jobs = new Queue(queue, { connection: { host: "127.0.0.1", port: redisServer.port } });
  await jobs.setGlobalConcurrency(cap);
  await jobs.addBulk(Array.from({ length }, () => ({ name: "order", data: {} })));
  await jobs.close();
}

/** Starts a worker process, and returns a function that stops it and reads its log. */
async function startWorker(setup: WorkerSetup): Promise<() => Promise<WorkerLog>> {
  const program = fileURLToPath(new URL("./shared_cap_program.ts", import.meta.url));
  const args = [...platform === "deno" ? ["run", "-A"] : [], program, JSON.stringify(setup)];
  const worker = spawn(process.execPath, args, { stdio: ["pipe", "pipe", "inherit"] });
  const exited = once(worker, "exit");
  const lines = createInterface({ input: worker.stdout })[Symbol.asyncIterator]();
  await lines.next();
  return async () => {
    worker.stdin.end();
    const log: WorkerLog = JSON.parse((await lines.next()).value!);
    await exited;
    return log;
  };
}

/** Returns the largest number of runs that overlap. */
function peakOf(runs: WorkerLog["runs"]): number {
  const countAt = (atMs: number): number =>
    runs.filter(([startMs, endMs]) => startMs <= atMs && atMs < endMs).length;
  return Math.max(...runs.map(([startMs]) => countAt(startMs)));
}
