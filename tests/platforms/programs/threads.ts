/**
 * Runs `thread_worker.ts` on two threads with `runThreads()`, and prints their health and events as
 * JSON, for `threads_test.ts`. The first argument selects the scenario.
 *
 * @module
 */

import process from "node:process";
import { type BabelQueueEvent, monitor } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { runThreads } from "@bq/core/process";

const [scenario] = process.argv.slice(2);
const events: (BabelQueueEvent & { from: number })[] = [];
const force = new AbortController();
const threads = runThreads(new URL("./thread_worker.ts", import.meta.url), {
  threads: 2,
  forceSignal: force.signal,
  ...(scenario === "hangs" && { stopTimeoutMs: 100 }),
  onEvent: (event, from) => void events.push({ ...event, from }),
});
const probes = monitor(threads);
const report: Record<string, unknown> = { okAtFirst: threads.health().ok };
const finished = threads.catch(({ message }) => void (report.error = message));

async function waitWhileAliveUntil(check: () => unknown): Promise<void> {
  while (!check() && threads.health().alive) await systemClock.sleep(5);
}

const countEvents = (type: string, thread: number): number =>
  events.filter((event) => event.type === type && event.from === thread).length;

if (scenario === "dies") {
  await waitWhileAliveUntil(() => countEvents("started", 1) >= 2 && countEvents("started", 2) >= 2);
} else if (scenario !== "early") {
  await waitWhileAliveUntil(() =>
    threads.health().ok && threads.health().queues[0]?.inFlight === 2 &&
    countEvents("deadLettered", 1) + countEvents("deadLettered", 2) === 2
  );
}
if (scenario === "works") {
  let text = "";
  // A scrape waits only briefly for the threads' counts, so repeat it until they appear.
  while (!text.includes('state="deadLettered"')) {
    await systemClock.sleep(5);
    text = await (await probes(new Request("http://127.0.0.1/metrics"))).text();
  }
  report.metrics = text.split("\n");
  process.kill(process.pid, "SIGTERM");
} else if (scenario === "forced") force.abort();
else if (scenario !== "fatal") threads.stop().catch(() => {});
await finished;
const eventSummaries = events.map((
  event,
) => [
  event.from,
  event.type,
  ...("error" in event ? [Object(event.error).message, Object(event.error).code] : []),
  ...(event.type === "threadDied" ? [event.backOffMs] : []),
]);
console.log(JSON.stringify({ ...report, state: threads.health().state, events: eventSummaries }));
