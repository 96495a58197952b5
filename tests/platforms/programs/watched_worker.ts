/**
 * A worker for `tests/features/process/bun_watch_test.ts`, which runs it under `bun --watch`. It
 * prints a `step:` line for each thing that it does. Its argument names the scenario.
 *
 * @module
 */

import { once } from "node:events";
import process from "node:process";
import { BabelQueue, memory } from "@bq/core";
import { runWorker, shutdownSignal } from "@bq/core/process";

const URN = "urn:babel:orders:created";
const scenario = process.argv[2];
const step = (name: string) => console.log(`step:${name}`);

const bq = new BabelQueue(memory(), { deadLetter: true });
bq.handle(URN, ({ isLast }) => {
  if (isLast) return step("still consuming");
  step("handled");
  if (scenario === "selfStopping") void bq.stop();
  if (scenario !== "throwing" && scenario !== "rejecting") return;
  setTimeout(() => {
    setTimeout(() => bq.publish(URN, { isLast: true }));
    const error = Object.assign(new Error("a slip"), { password: ["hidden", "word"].join("-") });
    if (scenario === "throwing") throw error;
    void Promise.reject(error);
  });
});
await bq.publish(URN, {});

if (scenario === "ownSignals") {
  await bq.run({ signal: shutdownSignal().stop });
  await bq.close();
  step("cleanup");
} else if (scenario === "refused") {
  // This timer keeps the process busy for longer than the 5 s for which a process may linger.
  await runWorker(bq, { concurrency: 0 }).finally(() => setTimeout(step, 5_500, "lingered"));
} else if (scenario === "failingStop") {
  // The interval stands in for an open pool, which keeps the process busy.
  setInterval(() => {}, 1_000);
  const run = ({ signal }: { signal: AbortSignal }) =>
    once(signal, "abort").then(() => Promise.reject(new Error("a slip")));
  await runWorker(bq, { services: [{ run }] });
} else if (scenario === "flushing") {
  await runWorker(bq);
  process.once("beforeExit", () => setTimeout(step, 50, "flushed"));
} else {
  await runWorker(bq);
  step("cleanup");
  // This listener is added after the library's, so its line shows that the library's has run.
  if (scenario === "selfStopping") process.on("beforeExit", () => step("idle"));
}
