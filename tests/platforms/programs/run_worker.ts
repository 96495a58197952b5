/**
 * A worker on Redis that calls `runWorker`, for `tests/features/process/run_worker_process_test.ts`.
 * It prints a `step:` line for each thing that it does.
 *
 * Arguments: the URL, the queue, and any number of _traits_ such as `threads` or `port=80`, each of
 * which changes one part of the program. A message's `kind` says what its handler does.
 *
 * @module
 */

import process from "node:process";
import { setTimeout as sleep } from "node:timers/promises";
import { isMainThread } from "node:worker_threads";
import { BabelQueue, transportFor } from "@bq/core";
import { runThreads, runWorker, type WorkerService } from "@bq/core/process";
import { redis } from "@bq/redis";

const [url, queue, ...words] = process.argv.slice(2) as [string, string, ...string[]];
const traits = new Map(words.map((word) => word.split("=") as [string, string]));
const step = (name: string) => console.log(`step:${name}`);
const forever = () => sleep(3_600_000);

const bq = new BabelQueue(transportFor(url, { redis }), {
  queue,
  deadLetter: true,
  shutdownTimeoutMs: Number(traits.get("timeout") ?? 30_000),
  ...(traits.has("onEvent") && { onEvent: ({ type }) => console.log(`event:${type}`) }),
});
bq.handle("urn:babel:orders:created", async ({ kind }) => {
  step("started");
  if (kind === "endless") await forever();
  if (kind === "crashing") {
    setTimeout(() => {
      throw Object.assign(new Error("a stray callback"), { password: "hidden-word" });
    });
  }
  if (kind === "rejecting") void Promise.reject(new Error("a stray promise"));
  // The test lets this handler finish by publishing to another queue.
  while (kind === "gated" && (await bq.size(`${queue}-gate`)).ready === 0) await sleep(10);
  step("finished");
});

const service: WorkerService = {
  async run({ signal }) {
    if (traits.get("service") === "failing") throw new Error("no certificate");
    if (traits.get("service") === "stuck") await forever();
    while (!signal.aborted) await sleep(10);
    step(`service, client ${bq.health().state}`);
  },
};

async function main(): Promise<void> {
  try {
    await runWorker(bq, {
      probes: { port: Number(traits.get("port") ?? 0), host: "127.0.0.1" },
      services: [service],
      threads: traits.has("threads") ? { module: import.meta.url, count: 2 } : undefined,
    });
  } finally {
    step(`cleanup, client ${bq.health().state}`);
  }
}

if (traits.has("timer")) setInterval(() => {}, 1_000);
if (traits.has("listener")) process.on("uncaughtException", () => step("own listener"));
if (traits.has("errorEvent")) {
  addEventListener("error", (event) => {
    if (traits.get("errorEvent") === "prevent") event.preventDefault();
    setTimeout(() => step("error reported"));
  });
}
if (traits.has("second")) {
  const other = new BabelQueue(redis(url), { queue: `${queue}-other`, deadLetter: true });
  other.handle("urn:babel:orders:created", () => void other.stop());
  void runWorker(other).then(() => step("other worker ended"));
}

if (traits.has("runThreads") && isMainThread) await runThreads(import.meta.url, { threads: 1 });
else if (traits.has("catch")) await main().catch(({ code }) => step(`caught ${code}`));
else if (isMainThread || !traits.has("mainOnly")) await main();
