/**
 * Measures the time from publishing a 5 ms job to receiving its result, compared with BullMQ's
 * `waitUntilFinished`. The workers run in a child process: this file, with the argument `worker`.
 *
 * This library polls for the result, so a longer job's result arrives with a longer delay.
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
  const [running, bullWorker] = [bq.run(), new Worker(location.queue, work, { connection })];
  await once(process.stdin.resume(), "end");
  await Promise.all([close(), bullWorker.close(), running]);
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
  workerProcess.stdin.end();
  await Promise.all([close(), bullQueue.close(), bullEvents.close(), once(workerProcess, "exit")]);
}
