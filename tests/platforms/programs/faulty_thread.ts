/**
 * A module for `runThreads` whose handler has the fault that the URL's query names.
 *
 * @module
 */

import { BabelQueue, memory } from "@bq/core";
import { shutdownSignal } from "@bq/core/process";

const URN = "urn:babel:orders:created";
const fault = new URL(import.meta.url).searchParams.get("fault");
const bq = new BabelQueue(memory(), { deadLetter: true, stallAfterMs: 1_000, onEvent() {} });

function loseDatabase(): never {
  throw Object.assign(new Error("lost"), { code: "PROTOCOL_CONNECTION_LOST", fatal: true });
}

bq.handle(URN, () => {
  if (fault === "crash") queueMicrotask(loseDatabase);
  // This blocks the thread as an endless loop would, without using a core.
  else Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 60_000);
});
await bq.publish(URN, {});
await bq.run({ signal: shutdownSignal().stop });
await bq.close();
