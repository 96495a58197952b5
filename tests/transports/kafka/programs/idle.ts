/**
 * Runs an idle worker with the default timing options. Usage: `idle.ts <url> <queue>`.
 *
 * It prints JSON, in milliseconds: `timer` is the shortest `setTimeout` delay while the worker is
 * idle, and `intervals` lists every `setInterval` period since the client was created.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { kafka } from "@bq/kafka";

const [url = "", queue = ""] = process.argv.slice(2);
const { setTimeout, setInterval } = globalThis;
const timers: number[] = [];
const intervals: number[] = [];
Object.assign(globalThis, {
  setTimeout: (run: () => void, ms: number) => {
    timers.push(ms);
    return setTimeout(run, ms);
  },
  setInterval: (run: () => void, ms: number) => {
    intervals.push(ms);
    return setInterval(run, ms);
  },
});

const bq = new BabelQueue(kafka({ url, groupId: queue }), {
  queue,
  deadLetter: true,
  maxAttempts: 1,
});
const handled = new Promise<void>((resolve) => bq.handle("urn:babel:a:b", () => resolve()));
await bq.publish("urn:babel:a:b", {});
const running = bq.run();
await handled;
await bq.size(queue);

// The worker is now idle. This loop uses the original `setTimeout`, so it is not recorded.
timers.length = 0;
while (timers.length < 5) await new Promise((resolve) => setTimeout(resolve, 100));
console.log(JSON.stringify({ timer: Math.min(...timers), intervals }));
await bq.close();
await running;
