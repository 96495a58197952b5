/**
 * Measures jobs that are published in a transaction, compared with Graphile Worker on the same
 * PostgreSQL. Both use the `pg` driver and default options, and run their worker in this process.
 *
 * - `latency`: the time from sending COMMIT until the handler starts. The contenders take turns,
 *   and each is idle for long enough that its relay is back at its longest polling interval.
 * - `rate`: jobs per second, from the first transaction until the last handler, while ten
 *   connections commit one job per transaction.
 *
 * Pass one of these names to run only that part.
 *
 * @module
 */

import { mkdtemp, rm } from "node:fs/promises";
import { loadavg, tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import { systemClock } from "@bq/core/codec";
import { startRedis, startSql } from "../../tests/fixtures/brokers/mod.ts";
import { startPgbouncer } from "../../tests/fixtures/brokers/pgbouncer.ts";
import { countdown, inFlight, median, perSecond } from "../support/load.ts";
import { platform, ratioInTurn, report } from "../support/measure.ts";
import { roundsAndJobs } from "../support/rounds.ts";
import { type JobSystem, startGraphile, startOurs } from "./job_systems.ts";

const [ROUNDS, JOB_COUNT] = roundsAndJobs(5, 2_000);
const SAMPLES_PER_ROUND = 5;
/** The time between two jobs of one contender. */
const IDLE_MS = 1_400;
/** Stands for the work that an application does between its publish and its commit. */
const MAX_OPEN_MS = 200;
const WARM_UP_JOBS = 20;
const WRITER_COUNT = 10;

const database = await startSql("postgres", { own: true });
const broker = await startRedis({ own: true });

console.log(`Jobs in transactions on ${platform}`);
if (process.argv[2] !== "rate") await compareLatencies();
if (process.argv[2] !== "latency") await compareRates();
report("load average of the last minute", loadavg()[0]!);

await Promise.all([database.stop(), broker.stop()]);

async function compareLatencies(): Promise<void> {
  const pooler = await startPgbouncer(database);
  const mysql = await startSql("mysql", { own: true });
  const folder = await mkdtemp(join(tmpdir(), "bq-bench-"));
  const systems: Record<string, JobSystem> = {
    "Graphile Worker": await startGraphile(database.url),
    "PostgreSQL": await startOurs("pg", database.url, broker.url),
    "PgBouncer": await startOurs("pg", pooler.url, broker.url),
    "MySQL": await startOurs("mysql2", mysql.url, broker.url),
    "SQLite": await startOurs("sqlite", join(folder, "outbox.db"), broker.url),
  };
  for (const system of Object.values(systems)) {
    for (let count = 0; count < WARM_UP_JOBS; count++) await timeCommitToHandler(system);
  }
  await reportLatencies(systems, 0);
  await reportLatencies(systems, MAX_OPEN_MS);
  for (const system of Object.values(systems)) await system.stop();
  await Promise.all([pooler.stop(), mysql.stop(), rm(folder, { recursive: true })]);
}

/** The transactions stay open after the publish, for times spread evenly up to `maxOpenMs`. */
async function reportLatencies(
  systems: Record<string, JobSystem>,
  maxOpenMs: number,
): Promise<void> {
  const contenders = Object.entries(systems)
    .map(([name, system]) => ({ name, system, latenciesMs: [] as number[] }));
  const sampleCount = ROUNDS * SAMPLES_PER_ROUND;
  for (let sample = 1; sample <= sampleCount; sample++) {
    for (const { system, latenciesMs } of contenders) {
      await systemClock.sleep(IDLE_MS / contenders.length);
      latenciesMs.push(await timeCommitToHandler(system, maxOpenMs * sample / sampleCount));
    }
  }
  for (const { name, latenciesMs } of contenders) {
    const title = `ms to the handler, ${name}, open for up to ${maxOpenMs} ms`;
    report(`${title}, median`, median(latenciesMs));
    report(`${title}, maximum`, Math.max(...latenciesMs));
  }
}

async function timeCommitToHandler(system: JobSystem, openMs: number = 0): Promise<number> {
  const handled = Promise.withResolvers<number>();
  system.onJob = () => handled.resolve(performance.now());
  let commitMs = 0;
  await system.commitJob(async () => {
    if (openMs > 0) await systemClock.sleep(openMs);
    commitMs = performance.now();
  });
  return await handled.promise - commitMs;
}

async function compareRates(): Promise<void> {
  // One handler is the default of both.
  for (const concurrency of [1, 10]) {
    const ratio = await ratioInTurn(
      ROUNDS,
      async () => await measureRate(await startOurs("pg", database.url, broker.url, concurrency)),
      async () => await measureRate(await startGraphile(database.url, concurrency)),
    );
    report(`jobs per second / Graphile Worker's, concurrency ${concurrency}`, ratio);
  }
}

/** Returns jobs per second, and stops the system. */
async function measureRate(system: JobSystem): Promise<number> {
  await timeCommitToHandler(system); // Waits until the worker is ready.
  const { done, tick } = countdown(JOB_COUNT);
  system.onJob = tick;
  const startMs = performance.now();
  await Promise.all([inFlight(JOB_COUNT, WRITER_COUNT, () => system.commitJob()), done]);
  const rate = perSecond(JOB_COUNT, performance.now() - startMs);
  await system.stop();
  return rate;
}
