/**
 * The worker of `companion.bench.ts`. It handles a burst of due messages, and then single ones. After each part it
 * prints a line of JSON.
 *
 * @module
 */

import process from "node:process";
import { PEERS } from "./peers.ts";
import { countdown } from "../support/load.ts";

const [name, port, burstCount, singleCount] = process.argv.slice(2);
const [burst, singles] = [countdown(Number(burstCount)), countdown(Number(singleCount))];
const lateMs: number[] = [];
let handled = 0;

const start = await PEERS[name!]!.worker(Number(port), (dueAtMs) => {
  if (handled++ < Number(burstCount)) return burst.tick();
  lateMs.push(Date.now() - dueAtMs);
  singles.tick();
});
const [sinceMs, cpu] = [performance.now(), process.cpuUsage()];
const stop = start();
await burst.done;
const [tookMs, after] = [performance.now() - sinceMs, process.cpuUsage()];
const cpuMicros = after.user + after.system - cpu.user - cpu.system;
console.log(JSON.stringify({ tookMs, cpuMicros, rss: process.memoryUsage().rss }));
await singles.done;
console.log(JSON.stringify(lateMs));
await stop();
