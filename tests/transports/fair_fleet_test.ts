/**
 * Tests a fair queue (`features/companion/fair/`) with three workers, on real brokers and a Redis
 * companion.
 *
 * The jobs of the tenant `long` finish only when the test lets them, so the order does not depend
 * on the machine's speed. The jobs of `failing` always throw, and those of `quick` and `late`
 * finish immediately.
 *
 * @module
 * @level long
 * @portable long
 * @slow
 */

import assert from "node:assert/strict";
import type { Transport } from "@bq/core/transport";
import { rabbitmq } from "@bq/rabbitmq";
import { redis, redisCompanion } from "@bq/redis";
import { SAMPLE_URN } from "../contract/vectors.ts";
import * as brokers from "../fixtures/brokers/mod.ts";
import { countFairBacklog } from "../fixtures/fair_line.ts";
import { eventually, test } from "../fixtures/harness.ts";
import { QueueFixture } from "../fixtures/queue_fixture.ts";

const LONG_WAIT = { timeoutMs: 90_000 };
const WORKERS = 3;
const SLOTS = 8;
const PER_KEY = 4;

/** More long jobs than all the workers together can prefetch. */
const LONG_JOBS = 400;
const FAILING_JOBS = 10;
const QUICK_JOBS = 40;

/** Returns the URL of a proxy that delays each answer of a server. */
async function startDelayingProxy(
  fixture: QueueFixture,
  target: string,
  delayMs: number,
): Promise<string> {
  const url = new URL(target);
  const proxy = await brokers.startProxy(Number(url.port));
  fixture.onClose(() => proxy.close());
  proxy.delay(0, delayMs);
  url.port = String(proxy.port);
  return url.href;
}

async function assertTenantsShareWorkers(
  fixture: QueueFixture,
  transport: () => Transport,
  storeUrl: string,
) {
  const workers = Array.from({ length: WORKERS }, () =>
    fixture.clientOn(transport(), {
      companion: redisCompanion(storeUrl),
      concurrency: { max: SLOTS, perKey: PER_KEY, key: ({ data }) => data.tenant, fair: true },
      deadLetter: true,
      maxAttempts: 2,
      retry: { baseMs: 20 },
    }));
  const staying = workers[0]!.bq;
  const leaving = workers[1]!.bq;
  const countOf = (type: "handled" | "deadLettered"): number =>
    workers.reduce((sum, { seen }) => sum + seen.of(type).length, 0);

  const sent: { n: number; tenant: string }[] = [];
  const publish = async (tenant: string, length: number): Promise<void> => {
    const payloads = Array.from({ length }, (_, index) => ({ n: sent.length + index, tenant }));
    sent.push(...payloads);
    await staying.publishMany(payloads.map((data) => ({ message: SAMPLE_URN, data })));
  };
  await publish("long", LONG_JOBS);
  await publish("failing", FAILING_JOBS);
  await publish("quick", QUICK_JOBS);

  const attemptsByMessage: number[][] = [];
  const longStarts = workers.map(() => 0);
  const longJobGates = workers.map(() => Promise.withResolvers<void>());
  const endLongJobs = (): void => longJobGates.forEach(({ resolve }) => resolve());
  fixture.onClose(endLongJobs);
  const running = workers.map(({ bq }, index) =>
    bq.handle(SAMPLE_URN, async ({ n, tenant }, { attempt }) => {
      (attemptsByMessage[Number(n)] ??= []).push(attempt);
      if (tenant === "failing") throw new Error("its service is down");
      if (tenant !== "long") return;
      longStarts[index]!++;
      await longJobGates[index]!.promise;
    }).run()
  );
  const waitForHandled = (handled: number): Promise<unknown> =>
    eventually(() => {
      assert.deepEqual(
        { handled: countOf("handled"), deadLettered: countOf("deadLettered") },
        { handled, deadLettered: FAILING_JOBS },
      );
    }, LONG_WAIT);

  // The other tenants finish before the first long job does.
  await waitForHandled(QUICK_JOBS);
  await eventually(() => assert.deepEqual(longStarts, workers.map(() => PER_KEY)), LONG_WAIT);

  // A new tenant also finishes, while one worker completes its `PER_KEY` long jobs and stops.
  await publish("late", QUICK_JOBS);
  const stopped = leaving.stop();
  longJobGates[1]!.resolve();
  await stopped;
  await waitForHandled(2 * QUICK_JOBS + PER_KEY);
  assert.deepEqual(longStarts, workers.map(() => PER_KEY));

  // The other two workers run the remaining long jobs.
  endLongJobs();
  await waitForHandled(2 * QUICK_JOBS + LONG_JOBS);
  await Promise.all([...workers.map(({ bq }) => bq.stop()), ...running]);
  assert.deepEqual(
    attemptsByMessage,
    sent.map(({ tenant }) => tenant === "failing" ? [1, 2] : [1]),
  );
  assert.deepEqual({
    fairBacklog: await countFairBacklog(staying, fixture.queue),
    ready: (await staying.size()).ready,
    dead: (await staying.size(fixture.dead)).ready,
  }, { fairBacklog: 0, ready: 0, dead: FAILING_JOBS });
}

function testBroker(
  name: string,
  ignore: boolean,
  start: () => Promise<brokers.RunningBroker>,
  transportAt: (url: string) => Transport,
): void {
  for (const delayMs of [0, 50]) {
    test(
      `${name} with ${delayMs} ms latency: quick tenants overtake long jobs, and each attempt runs once`,
      () =>
        new QueueFixture().run(async (fixture) => {
          const broker = await start();
          fixture.onClose(() => broker.stop());
          const store = await brokers.startRedis();
          fixture.onClose(() => store.stop());
          const url = await startDelayingProxy(fixture, broker.url, delayMs);
          const storeUrl = await startDelayingProxy(fixture, store.url, delayMs);
          await assertTenantsShareWorkers(fixture, () => transportAt(url), storeUrl);
        }),
      { ignore, timeoutMs: 400_000, sanitize: false },
    );
  }
}

const isRedisAbsent = await brokers.absentRedis();
testBroker("redis", isRedisAbsent, brokers.startRedis, redis);
testBroker(
  "rabbitmq",
  isRedisAbsent || await brokers.absentRabbitmq(),
  brokers.startRabbitmq,
  rabbitmq,
);
