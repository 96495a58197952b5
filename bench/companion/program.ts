/**
 * The worker process of `companion.bench.ts`. It handles a burst of messages that are already due,
 * and prints the time and resources used. It then handles messages that arrive singly, and prints
 * how late each one ran. Each result is one line of JSON.
 *
 * @module
 */

import process from "node:process";
import { LIBRARIES } from "./peers.ts";
import { countdown } from "../support/load.ts";

const [library, port, burstCount, singleCount] = process.argv.slice(2);
const [burst, singles] = [countdown(Number(burstCount)), countdown(Number(singleCount))];
const lateMs: number[] = [];
let handledCount = 0;

const startWorker = await LIBRARIES[library!]!.worker(Number(port), (dueAtMs) => {
  if (handledCount++ < Number(burstCount)) return burst.tick();
  lateMs.push(Date.now() - dueAtMs);
  singles.tick();
});
const [startMs, cpuBefore] = [performance.now(), process.cpuUsage()];
const stopWorker = startWorker();
await burst.done;
const [tookMs, cpuAfter] = [performance.now() - startMs, process.cpuUsage()];
const cpuMicros = cpuAfter.user + cpuAfter.system - cpuBefore.user - cpuBefore.system;
console.log(JSON.stringify({ tookMs, cpuMicros, rss: process.memoryUsage().rss }));
await singles.done;
console.log(JSON.stringify(lateMs));
await stopWorker();
