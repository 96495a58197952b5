/**
 * Measures the pages of the inspector on Redis, with 1,000 queues, 500 workers and a million timers.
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
const WORKERS = 500;
const TIMERS_EACH = 1_000;
const MINUTE_MS = 60_000;
const DAY_MS = 1_440 * MINUTE_MS;

const broker = await startRedis({ own: true });
const bq = new BabelQueue(redis(broker.url), { companion: true, onEvent(): void {} });
const { calls, names } = await bq.internals.companion as Link;

/** Writes the row of a worker of two queues, and their counts: a day for the first page, else an hour. The row outlasts the bench. */
async function addWorker(n: number): Promise<void> {
  const nowMs = Date.now();
  const running = [{ urn: URN, messageId: crypto.randomUUID(), attempt: 1, sinceMs: nowMs }];
  const load = {
    state: "working",
    concurrency: 4,
    runningCount: 1,
    running,
    handled: 9,
    failed: 1,
  };
  const queues = QUEUES.slice(2 * n, 2 * n + 2).map((queue) => ({
    queue,
    fullName: names.of(queue),
    ...load,
  }));
  const [id, untilMs] = [`worker-${n}`, nowMs + DAY_MS];
  const row = JSON.stringify({
    v: 1,
    id,
    name: id,
    scope: names.scope,
    sinceMs: nowMs,
    seenAtMs: untilMs,
    queues,
  });
  const counts = queues.flatMap(({ fullName }) =>
    Array.from({ length: n < 25 ? 1_440 : 60 }, (_, ago) => {
      const minuteMs = (Math.floor(nowMs / MINUTE_MS) - ago) * MINUTE_MS;
      return { queue: fullName, minuteMs, handled: 100 + ago % 50, failed: ago % 3 };
    })
  );
  await calls.call(
    "report a worker",
    (store, signal) => store.report({ id, row, nowMs, untilMs, counts }, signal),
  );
}

/** Stores timers in one call, which is much faster than to publish them. */
async function addTimers(queue: string): Promise<void> {
  const dueAtMs = Date.now() + DAY_MS;
  const body = new TextEncoder().encode(
    EnvelopeCodec.encode(EnvelopeCodec.make(URN, {}, { queue })),
  );
  const timer = {
    version: "1",
    queue: names.of(queue),
    dueAtMs,
    data: encodeTimer({ queue, dueAtMs, message: { body } }),
  };
  const timers = Array.from({ length: TIMERS_EACH }, (_, n) => ({ ...timer, id: `${queue} ${n}` }));
  await calls.call("store timers", (store, signal) => store.put(timers, signal));
}

for (const queue of QUEUES) {
  await bq.publish(URN, dataOf(0), { queue });
  await addTimers(queue);
}
for (let n = 0; n < WORKERS; n++) await addWorker(n);
assert.equal((await bq.size(QUEUES[0])).timers, TIMERS_EACH);

console.log(`The inspector on ${platform}`);
const handler = inspector(bq, { authorize: () => true });
const PAGES = [["first page", "/"], ["workers, last hour", "/workers"], [
  "workers, last day",
  "/workers?span=day",
]];
for (const [name, path] of PAGES) {
  const times: number[] = [];
  let bytes = 0;
  for (let round = 0; round < 5; round++) {
    const startMs = performance.now();
    const response = await handler(new Request(`http://localhost${path}`));
    bytes = (await response.arrayBuffer()).byteLength;
    assert.equal(response.status, 200);
    times.push(performance.now() - startMs);
  }
  report(`ms of ${name}`, times.sort((a, b) => a - b)[2]!);
  report(`kB of ${name}`, bytes / 1_000);
}

await bq.close();
await broker.stop();
