/**
 * Measures the response time and page size of the _inspector_, the web UI for operators, on a Redis
 * with 1,000 queues, 500 workers and a million _timers_ (delayed messages).
 *
 * @module
 */

import assert from "node:assert/strict";
import { inspector } from "@bq/cli/inspector";
import { BabelQueue } from "@bq/core";
import { EnvelopeCodec } from "@bq/core/codec";
import { redis } from "@bq/redis";
import type { Link } from "../../features/companion/link.ts";
import { encodeTimer } from "../../features/companion/timers/timer.ts";
import { startRedis } from "../../tests/fixtures/brokers/redis.ts";
import { dataOf, URN } from "../support/load.ts";
import { platform, report } from "../support/measure.ts";

const QUEUES = Array.from({ length: 1_000 }, (_, n) => `queue-${`${n}`.padStart(3, "0")}`);
const WORKER_COUNT = 500;
const TIMERS_EACH = 1_000;
const MINUTE_MS = 60_000;
const DAY_MS = 1_440 * MINUTE_MS;

const broker = await startRedis({ own: true });
const bq = new BabelQueue(redis(broker.url), { companion: true, onEvent(): void {} });
// The setup writes directly to the _companion_, the store for timers and workers' status records.
// `storeCalls` runs operations on that store, and `queueNames` gives a queue's full name in it.
const { calls: storeCalls, names: queueNames } = await bq.internals.companion as Link;

/**
 * Stores the status record of a fake worker with two queues, valid for a day so that it outlasts
 * the benchmark. Also stores per-minute message counts: a day's worth for the first 25 workers,
 * whose 50 queues fill the first page of `/workers`, and an hour's worth for the others.
 */
async function addWorker(workerIndex: number): Promise<void> {
  const nowMs = Date.now();
  const running = [{ urn: URN, messageId: crypto.randomUUID(), attempt: 1, sinceMs: nowMs }];
  const queueStatus = {
    state: "working",
    concurrency: 4,
    runningCount: 1,
    running,
    handled: 9,
    failed: 1,
  };
  const queues = QUEUES.slice(2 * workerIndex, 2 * workerIndex + 2).map((queue) => ({
    queue,
    fullName: queueNames.of(queue),
    ...queueStatus,
  }));
  const [id, untilMs] = [`worker-${workerIndex}`, nowMs + DAY_MS];
  const statusRecord = JSON.stringify({
    v: 1,
    id,
    name: id,
    scope: queueNames.scope,
    sinceMs: nowMs,
    seenAtMs: untilMs,
    queues,
  });
  const counts = queues.flatMap(({ fullName }) =>
    Array.from({ length: workerIndex < 25 ? 1_440 : 60 }, (_, minutesAgo) => {
      const minuteMs = (Math.floor(nowMs / MINUTE_MS) - minutesAgo) * MINUTE_MS;
      return { queue: fullName, minuteMs, handled: 100 + minutesAgo % 50, failed: minutesAgo % 3 };
    })
  );
  await storeCalls.call(
    "record this worker's status",
    (store, signal) => store.report({ id, row: statusRecord, nowMs, untilMs, counts }, signal),
  );
}

/** Stores a queue's timers in one call, which is much faster than publishing them. */
async function addTimers(queue: string): Promise<void> {
  const dueAtMs = Date.now() + DAY_MS;
  const body = new TextEncoder().encode(
    EnvelopeCodec.encode(EnvelopeCodec.make(URN, {}, { queue })),
  );
  const timer = {
    version: "1",
    queue: queueNames.of(queue),
    dueAtMs,
    data: encodeTimer({ queue, dueAtMs, message: { body } }),
  };
  const timers = Array.from({ length: TIMERS_EACH }, (_, n) => ({ ...timer, id: `${queue} ${n}` }));
  await storeCalls.call("store a timer", (store, signal) => store.put(timers, signal));
}

for (const queue of QUEUES) {
  await bq.publish(URN, dataOf(0), { queue });
  await addTimers(queue);
}
for (let n = 0; n < WORKER_COUNT; n++) await addWorker(n);
assert.equal((await bq.size(QUEUES[0])).timers, TIMERS_EACH);

console.log(`The inspector on ${platform}`);
const handleRequest = inspector(bq, { authorize: () => true });
const PAGES = [["first page", "/"], ["workers, last hour", "/workers"], [
  "workers, last day",
  "/workers?span=day",
]];
for (const [name, path] of PAGES) {
  const timesMs: number[] = [];
  let pageBytes = 0;
  for (let round = 0; round < 5; round++) {
    const startMs = performance.now();
    const response = await handleRequest(new Request(`http://localhost${path}`));
    pageBytes = (await response.arrayBuffer()).byteLength;
    assert.equal(response.status, 200);
    timesMs.push(performance.now() - startMs);
  }
  // Index 2 is the median of the five rounds.
  report(`ms of ${name}`, timesMs.sort((a, b) => a - b)[2]!);
  report(`kB of ${name}`, pageBytes / 1_000);
}

await bq.close();
await broker.stop();
