/**
 * Consumes one Redis queue on several threads. Each thread runs `redis_thread.ts`, with its own
 * connection and handlers. All threads stop once they have handled `messages` messages in total.
 *
 * Run it with `bun examples/redis_bun_threads.ts [url] [queue] [threads] [messages]`. It also runs
 * on Deno and Node.
 *
 * @module
 */

import process from "node:process";
import { describeEvent } from "@bq/core";
import { runThreads } from "@bq/core/process";

// Skip the URL and the queue, which each thread reads for itself.
const [threadCount = "2", messages = "Infinity"] = process.argv.slice(4);
let remaining = Number(messages);

const threads = runThreads(new URL("./redis_thread.ts", import.meta.url), {
  threads: Number(threadCount),
  onEvent(event) {
    if (event.type === "threadDied") console.warn(describeEvent(event));
    if (event.type === "handled" && --remaining === 0) void threads.stop();
  },
});
await threads;
console.log("stopped in order");
