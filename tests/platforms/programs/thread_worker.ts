/**
 * The module that each thread of `threads.ts` runs. One of its two messages is dead-lettered, and
 * the other stays in flight until shutdown. The first argument selects the scenario.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue, ConnectionError, memory } from "@bq/core";
import { shutdownSignal } from "@bq/core/process";

const [scenario] = process.argv.slice(2);
if (scenario === "broken") throw new TypeError("a slip at the start");

const bq = new BabelQueue(memory(), {
  queue: "orders",
  maxAttempts: 1,
  deadLetter: true,
  onEvent() {},
});
const { stop, force, dispose } = shutdownSignal();
bq.handle(
  "urn:babel:fails",
  () => Promise.reject(Object.assign(new Error("no"), { code: "E_NO", call() {} })),
);
bq.handle("urn:babel:waits", async (_, { signal }) => {
  if (scenario === "dies") {
    queueMicrotask(() => {
      throw new Error("a stray error");
    });
  }
  const finishSignal = scenario === "forced" ? signal : stop;
  if (!finishSignal.aborted) {
    await new Promise((resolve) => finishSignal.addEventListener("abort", resolve));
  }
  if (scenario === "hangs") await new Promise(() => setInterval(() => {}, 1_000));
});
await bq.publishMany(
  ["urn:babel:fails", "urn:babel:waits"].map((message) => ({ message, data: {} })),
);
const running = bq.run({ signal: stop, forceSignal: force });
if (scenario === "fatal") throw new ConnectionError("a wrong password", { fatal: true });
if (scenario === "leaks") setInterval(() => {}, 1_000);
await running;
await bq.close();
dispose();
