/**
 * A module for `runThreads` that handles one message, for `thread_module_test.ts`. It does not
 * await `run()`. The URL's query selects its _shape_:
 *
 * - `unawaited`: the handler is still busy for 3 s after the stop.
 * - `ownListener`: the handler causes an uncaught error, and waits until its listener has seen it.
 * - `throwsString`: the top level throws a value that is not an `Error`.
 *
 * @module
 */

import { once } from "node:events";
import process from "node:process";
import { setTimeout as sleep } from "node:timers/promises";
import { BabelQueue, memory } from "@bq/core";
import { shutdownSignal } from "@bq/core/process";

const URN = "urn:babel:orders:created";
const shape = new URL(import.meta.url).searchParams.get("shape");
if (shape === "throwsString") throw "no configuration";

const bq = new BabelQueue(memory(), { deadLetter: true, onEvent() {} });
const { stop } = shutdownSignal();

async function outlastStop(): Promise<void> {
  if (!stop.aborted) await once(stop, "abort");
  // The parent terminates a thread 2 s after it seems to have finished.
  await sleep(3_000);
}

function surviveUncaughtError(): Promise<unknown> {
  setTimeout(() => {
    throw new Error("a stray callback");
  });
  return new Promise((resolve) => process.on("uncaughtException", resolve));
}

bq.handle(URN, async () => {
  await (shape === "ownListener" ? surviveUncaughtError() : outlastStop());
});
await bq.publish(URN, {});
void bq.run({ signal: stop }).then(() => bq.close());
