/**
 * Runs itself on one thread, for `tests/features/process/thread_crash_test.ts`. The thread logs 20
 * lines and then throws. The main thread prints the error, and stops.
 *
 * The first argument says where the thread throws: at its `start`, or in a handler's `callback`.
 * With the argument `failingListener`, an `exit` listener throws too.
 *
 * @module
 */

import process from "node:process";
import { setTimeout as sleep } from "node:timers/promises";
import { isMainThread } from "node:worker_threads";
import { BabelQueue, memory } from "@bq/core";
import { runThreads, shutdownSignal } from "@bq/core/process";

const URN = "urn:babel:orders:created";

function logAndThrow(): never {
  for (let line = 0; line < 10; line++) {
    console.log(`line ${line}`);
    console.error(`line ${line}`);
  }
  throw new Error("no customer");
}

function blockThread(): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 60_000);
}

async function work(): Promise<void> {
  if (process.argv.includes("failingListener")) {
    process.on("exit", () => {
      throw new Error("the log is closed");
    });
  }
  if (process.argv.includes("start")) logAndThrow();
  const bq = new BabelQueue(memory(), { deadLetter: true, onEvent() {} });
  bq.handle(URN, async () => {
    setTimeout(logAndThrow);
    // A thread that kept running after the crash would block here, before it writes its lines.
    setTimeout(blockThread);
    await sleep(60_000);
  });
  await bq.publish(URN, {});
  await bq.run({ signal: shutdownSignal().stop });
}

async function supervise(): Promise<void> {
  const stop = new AbortController();
  await runThreads(import.meta.url, {
    threads: 1,
    signal: stop.signal,
    onEvent(event) {
      if (event.type !== "threadDied") return;
      console.log(`died: ${(event.error as Error).message}`);
      stop.abort();
    },
  }).catch((error) => console.log(`rejected: ${error.message}`));
}

await (isMainThread ? supervise() : work());
