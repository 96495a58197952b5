/**
 * Three fair workers with unequal tenants, on real brokers and a real store. The long jobs end only when the test
 * lets them, so the order does not depend on the speed of the machine.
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

const PATIENT = { timeoutMs: 90_000 };
const [WORKERS, SLOTS, PER_KEY] = [3, 8, 4];

/** The backlog of long jobs is more than the workers' look-aheads hold together. */
const [LONG, FAILING, QUICK] = [400, 10, 40];

/** Returns the URL of a proxy that delays each answer of a server. */
async function delayed(fixture: QueueFixture, target: string, delayMs: number): Promise<string> {
  const url = new URL(target);
  const proxy = await brokers.startProxy(Number(url.port));
  fixture.onClose(() => proxy.close());
  proxy.delay(0, delayMs);
  url.port = String(proxy.port);
  return url.href;
}

async function shareFleet(fixture: QueueFixture, transport: () => Transport, storeUrl: string) {
  const workers = Array.from({ length: WORKERS }, () =>
    fixture.clientOn(transport(), {
      companion: redisCompanion(storeUrl),
      concurrency: { max: SLOTS, perKey: PER_KEY, key: ({ data }) => data.tenant, fair: true },
      deadLetter: true,
      maxAttempts: 2,
      retry: { baseMs: 20 },
    }));
  const [staying, leaving] = [workers[0]!.bq, workers[1]!.bq];
  const countOf = (type: "handled" | "deadLettered"): number =>
    workers.reduce((sum, { seen }) => sum + seen.of(type).length, 0);

  const sent: { n: number; tenant: string }[] = [];
  const publish = async (tenant: string, length: number): Promise<void> => {
    const all = Array.from({ length }, (_, at) => ({ n: sent.length + at, tenant }));
    sent.push(...all);
    await staying.publishMany(all.map((data) => ({ message: SAMPLE_URN, data })));
  };
  await publish("long", LONG);
  await publish("failing", FAILING);
  await publish("quick", QUICK);

  const attempts: number[][] = [];
  const longStarts = workers.map(() => 0);
  const longEnds = workers.map(() => Promise.withResolvers<void>());
  const endLongJobs = (): void => longEnds.forEach(({ resolve }) => resolve());
  fixture.onClose(endLongJobs);
  const running = workers.map(({ bq }, at) =>
    bq.handle(SAMPLE_URN, async ({ n, tenant }, { attempt }) => {
      (attempts[Number(n)] ??= []).push(attempt);
      if (tenant === "failing") throw new Error("its service is down");
      if (tenant !== "long") return;
      longStarts[at]!++;
      await longEnds[at]!.promise;
    }).run()
  );
  const reach = (handled: number): Promise<unknown> =>
    eventually(() => {
      assert.deepEqual([countOf("handled"), countOf("deadLettered")], [handled, FAILING]);
    }, PATIENT);

  // The other tenants finish before the first long job does.
  await reach(QUICK);
  await eventually(() => assert.deepEqual(longStarts, workers.map(() => PER_KEY)), PATIENT);

  // So does a newcomer, while a worker stops.
  await publish("late", QUICK);
  const stopped = leaving.stop();
  longEnds[1]!.resolve();
  await stopped;
  await reach(2 * QUICK + PER_KEY);
  assert.deepEqual(longStarts, workers.map(() => PER_KEY));

  endLongJobs();
  await reach(2 * QUICK + LONG);
  await Promise.all([...workers.map(({ bq }) => bq.stop()), ...running]);
  assert.deepEqual(attempts, sent.map(({ tenant }) => tenant === "failing" ? [1, 2] : [1]));
  assert.deepEqual({
    inLine: await countFairBacklog(staying, fixture.queue),
    ready: (await staying.size()).ready,
    dead: (await staying.size(fixture.dead)).ready,
  }, { inLine: 0, ready: 0, dead: FAILING });
}

function onBroker(
  name: string,
  ignore: boolean,
  start: () => Promise<brokers.RunningBroker>,
  transportAt: (url: string) => Transport,
): void {
  for (const delayMs of [0, 50]) {
    test(
      `${name}, ${delayMs} ms away: quick tenants pass long jobs, and each attempt runs once`,
      () =>
        new QueueFixture().run(async (fixture) => {
          const broker = await start();
          fixture.onClose(() => broker.stop());
          const store = await brokers.startRedis();
          fixture.onClose(() => store.stop());
          const url = await delayed(fixture, broker.url, delayMs);
          const storeUrl = await delayed(fixture, store.url, delayMs);
          await shareFleet(fixture, () => transportAt(url), storeUrl);
        }),
      { ignore, timeoutMs: 400_000, sanitize: false },
    );
  }
}

const lacksRedis = await brokers.absentRedis();
onBroker("redis", lacksRedis, brokers.startRedis, redis);
onBroker("rabbitmq", lacksRedis || await brokers.absentRabbitmq(), brokers.startRabbitmq, rabbitmq);
