/**
 * Measures the time from publishing a 5 ms job to receiving its result, compared with BullMQ's
 * `waitUntilFinished`. The workers run in a child process: this file, with the argument `worker`.
 *
 * This library polls for the result, less often as a job gets older. For longer jobs, the benchmark
 * therefore also measures the _lag_: the time from the handler's end until its result arrives.
 *
 * @module
 */

import { spawn } from "node:child_process";
import { once } from "node:events";
import process from "node:process";
import { fileURLToPath } from "node:url";
import { systemClock } from "@bq/core/codec";
import { Queue, QueueEvents, Worker } from "bullmq";
import { startRedis } from "../../tests/fixtures/brokers/mod.ts";
import { atDistance, AWAY } from "../support/distance.ts";
import { median, URN } from "../support/load.ts";
import { platform, report } from "../support/measure.ts";
import { createClient, work } from "./client.ts";

const REQUEST_COUNT = 41;
const REQUEST_GAP_MS = 30;

/** The type of the longer jobs, which wait for a given time and return the time of their end. */
const SLOW_URN = "urn:babel:bench:export";
/** The number of longer jobs in each range. Their durations are spread evenly over the range. */
const SLOW_JOB_COUNT = 16;
const SLOW_RANGES_MS = [[300, 1_000], [2_000, 4_000]] as const;

if (process.argv[2] === "worker") await runWorkers(Number(process.argv[3]));
else {
  console.log(`The result of a job on ${platform}`);
  for (const isProxied of [false, true]) {
    const broker = await startRedis({ own: true });
    const proxy = isProxied ? await atDistance(broker.port) : undefined;
    await compare(proxy?.port ?? broker.port, isProxied ? AWAY : "loopback");
    await proxy?.stop();
    await broker.stop();
  }
}

/** Returns the queue's name, and Redis's address for this library (`url`) and for BullMQ. */
function connectionSettings(
  port: number,
): { url: string; queue: string; connection: { host: string; port: number } } {
  return {
    url: `redis://127.0.0.1:${port}`,
    queue: "quotes",
    connection: { host: "127.0.0.1", port },
  };
}

/** Runs one worker of each library until stdin closes. */
async function runWorkers(port: number): Promise<void> {
  const { connection, ...location } = connectionSettings(port);
  const { bq, jobs, close } = createClient(location);
  jobs.handle(URN, work);
  jobs.handle<{ durationMs: number }>(SLOW_URN, workSlowly);
  const running = bq.run();
  const bullWorker = new Worker(
    location.queue,
    (job) => job.name === SLOW_URN ? workSlowly(job.data) : work(),
    { connection },
  );
  await once(process.stdin.resume(), "end");
  await Promise.all([close(), bullWorker.close(), running]);
}

async function workSlowly({ durationMs }: { durationMs: number }): Promise<number> {
  await systemClock.sleep(durationMs);
  return Date.now();
}

/** Runs the longer jobs one at a time, and prints their mean lag. `runJob` returns the result. */
async function reportLag(
  title: string,
  runJob: (data: { durationMs: number }) => Promise<unknown>,
): Promise<void> {
  for (const [minMs, maxMs] of SLOW_RANGES_MS) {
    let totalLagMs = 0;
    for (let index = 0; index < SLOW_JOB_COUNT; index++) {
      const durationMs = minMs + (maxMs - minMs) * index / (SLOW_JOB_COUNT - 1);
      const endedAtMs = Number(await runJob({ durationMs }));
      totalLagMs += Date.now() - endedAtMs;
    }
    report(`mean lag in ms after ${minMs} to ${maxMs} ms, ${title}`, totalLagMs / SLOW_JOB_COUNT);
  }
}

async function compare(port: number, label: string): Promise<void> {
  const args = [...platform === "deno" ? ["run", "-A"] : [], fileURLToPath(import.meta.url)];
  const workerProcess = spawn(process.execPath, [...args, "worker", `${port}`], {
    stdio: ["pipe", "inherit", "inherit"],
  });
  const { connection, ...location } = connectionSettings(port);
  const { jobs, close } = createClient(location);
  const [bullQueue, bullEvents] = [
    new Queue(location.queue, { connection }),
    new QueueEvents(location.queue, { connection }),
  ];
  await bullEvents.waitUntilReady();
  const contenders: Record<string, () => Promise<unknown>> = {
    "BullMQ": async () => await (await bullQueue.add("quote", {})).waitUntilFinished(bullEvents),
    "ours": async () => await jobs.result(await jobs.publish(URN, {})),
    "ours with a messageId": async () =>
      await jobs.result(await jobs.publish(URN, {}, { messageId: crypto.randomUUID() })),
  };
  const waitsMsByContender = Object.keys(contenders).map((): number[] => []);
  for (let request = 0; request < REQUEST_COUNT; request++) {
    for (const [index, requestResult] of Object.values(contenders).entries()) {
      await systemClock.sleep(REQUEST_GAP_MS);
      const startMs = performance.now();
      await requestResult();
      waitsMsByContender[index]!.push(performance.now() - startMs);
    }
  }
  for (const [index, name] of Object.keys(contenders).entries()) {
    report(`milliseconds to a result, ${name}, ${label}`, median(waitsMsByContender[index]!));
  }
  if (label === AWAY) {
    await Promise.all([
      reportLag(`ours, ${label}`, async (data) => jobs.result(await jobs.publish(SLOW_URN, data))),
      reportLag(
        `BullMQ, ${label}`,
        async (data) => (await bullQueue.add(SLOW_URN, data)).waitUntilFinished(bullEvents),
      ),
    ]);
  }
  workerProcess.stdin.end();
  await Promise.all([close(), bullQueue.close(), bullEvents.close(), once(workerProcess, "exit")]);
}
