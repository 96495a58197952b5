/**
 * A NestJS service with a worker on Redis and three pools, for `process_test.ts`. It prints a line
 * for each step. A timer keeps it alive, as an HTTP server would.
 *
 * Arguments: the URL, the queue, and any of `hooks`, `onFatalError` and `exitsWithZero`.
 *
 * @module
 */

import process from "node:process";
import { setTimeout as sleep } from "node:timers/promises";
import { BabelQueue, type HandlerContext } from "@bq/core";
import { redis } from "@bq/redis";
import { URN } from "../../fixtures/client.ts";
import { handling, queueModule, startApp } from "../fixture.ts";

const [url, queue, ...traits] = process.argv.slice(2) as [string, string, ...string[]];
const audit = { queue: `${queue}-audit` };

class Orders {
  async run(_: unknown, ctx: HandlerContext): Promise<void> {
    console.log("handler started");
    while (app.get(BabelQueue).health().state !== "stopping") await sleep(10);
    await ctx.publish(URN, {}, audit);
    console.log("handler finished");
  }
}

const pool = {
  provide: "pool",
  inject: [BabelQueue],
  useFactory: (bq: BabelQueue) => ({
    onModuleDestroy: () => console.log("pool closed"),
    onApplicationShutdown: () => bq.health().connected && bq.publish(URN, {}, audit),
  }),
};

function onFatalError(): void {
  console.log("own function called");
  setTimeout(() => process.exit(7), 100);
}

const app = await startApp({
  imports: [
    { module: class Cache {}, global: true, providers: [pool] },
    { module: class Database {}, providers: [pool] },
    queueModule({
      transport: () => redis(url),
      queue,
      worker: true,
      onFatalError: traits.includes("onFatalError") ? onFatalError : undefined,
    }),
  ],
  providers: [handling(URN, Orders), pool],
}, {
  log() {},
  warn: (line) => console.log(`warn: ${line}`),
  error: (line) => console.log(`error: ${line}`),
});
// Deno cannot listen for some of the default signals.
if (traits.includes("hooks")) app.enableShutdownHooks(["SIGTERM"]);
if (traits.includes("exitsWithZero")) process.on("SIGTERM", () => process.exit(0));
setInterval(() => {}, 1_000);
