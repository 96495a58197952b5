/**
 * Measures the time from the publish of a 5 ms job to its result, beside BullMQ's `waitUntilFinished`. The workers run
 * in another process, which is this file with the argument `worker`.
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
import { clientOf, work } from "./client.ts";

const REQUESTS = 41;
/** The pause between two requests, in milliseconds. */
const PAUSE_MS = 30;

if (process.argv[2] === "worker") await serve(Number(process.argv[3]));
else {
  console.log(`The result of a job on ${platform}`);
  for (const isAway of [false, true]) {
    const broker = await startRedis({ own: true });
    const distant = isAway ? await atDistance(broker.port) : undefined;
    await compare(distant?.port ?? broker.port, isAway ? AWAY : "loopback");
    await distant?.stop();
    await broker.stop();
  }
}

function placeAt(
  port: number,
): { url: string; queue: string; connection: { host: string; port: number } } {
  return {
    url: `redis://127.0.0.1:${port}`,
    queue: "quotes",
    connection: { host: "127.0.0.1", port },
  };
}

async function serve(port: number): Promise<void> {
  const { connection, ...place } = placeAt(port);
  const { bq, jobs, close } = clientOf(place);
  jobs.handle(URN, work);
  const [running, bull] = [bq.run(), new Worker(place.queue, work, { connection })];
  await once(process.stdin.resume(), "end");
  await Promise.all([close(), bull.close(), running]);
}

async function compare(port: number, where: string): Promise<void> {
  const args = [...platform === "deno" ? ["run", "-A"] : [], fileURLToPath(import.meta.url)];
  const child = spawn(process.execPath, [...args, "worker", `${port}`], {
    stdio: ["pipe", "inherit", "inherit"],
  });
  const { connection, ...place } = placeAt(port);
  const { jobs, close } = clientOf(place);
  const [queue, events] = [
    new Queue(place.queue, { connection }),
    new QueueEvents(place.queue, { connection }),
  ];
  await events.waitUntilReady();
  const ways: Record<string, () => Promise<unknown>> = {
    "BullMQ": async () => await (await queue.add("quote", {})).waitUntilFinished(events),
    "ours": async () => await jobs.result(await jobs.publish(URN, {})),
    "ours with a messageId": async () =>
      await jobs.result(await jobs.publish(URN, {}, { messageId: crypto.randomUUID() })),
  };
  const waitsMs = Object.keys(ways).map((): number[] => []);
  for (let request = 0; request < REQUESTS; request++) {
    for (const [at, ask] of Object.values(ways).entries()) {
      await systemClock.sleep(PAUSE_MS);
      const sinceMs = performance.now();
      await ask();
      waitsMs[at]!.push(performance.now() - sinceMs);
    }
  }
  for (const [at, name] of Object.keys(ways).entries()) {
    report(`milliseconds to a result, ${name}, ${where}`, median(waitsMs[at]!));
  }
  child.stdin.end();
  await Promise.all([close(), queue.close(), events.close(), once(child, "exit")]);
}
