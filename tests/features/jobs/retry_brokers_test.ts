/**
 * Tests `planRetryJobs` (`features/operations/changing/retry_jobs.ts`) on each real broker, and
 * with each companion store. A _parent_ is a job that waits for other jobs, its _parts_.
 *
 * @module
 * @level long
 * @slow
 */

import assert from "node:assert/strict";
import { NonRetriableError } from "@bq/core";
import { type Companion, memoryCompanion, sqlCompanion } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { lookCost, planRetryJobs, search } from "@bq/core/operations";
import { redisCompanion } from "@bq/redis";
import * as brokers from "../../fixtures/brokers/mod.ts";
import { clientsOfFile, tableName } from "../../fixtures/databases.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { QueueFixture } from "../../fixtures/queue_fixture.ts";
import { SET_UP_BY_NAME } from "../../promises/setups.ts";
import { transportOf } from "../../promises/transports.ts";
import type { SetUpName } from "../../promises/trial.ts";
import { absentPeer, startPeer } from "../../transports/azure-service-bus/peer/mod.ts";
import { JOB } from "./fixture.ts";

const BROKER_WAIT = { timeoutMs: 90_000 };
const TEST_OPTIONS = { timeoutMs: 400_000, sanitize: false };

/**
 * Lets four jobs fail. The parent `album` and its `part` are retried by id, and `plain` by URN. The
 * job `restarted` has succeeded by then, so the retry must leave its dead letter alone.
 */
function assertJobsAreRetried(setUp: SetUpName, url: string, companion: Companion): Promise<void> {
  return new QueueFixture().run(async (fixture) => {
    const { create, suffix = "" } = SET_UP_BY_NAME[setUp];
    const queue = fixture.queue + suffix;
    const place = {
      trial: { setUp, feature: "plain", event: "pauses", handlers: 1 },
      url,
      queue,
    } as const;
    await create?.(place);
    const createClient = async () =>
      fixture.clientOn(await transportOf(place), { queue, companion, deadLetter: true });
    const { bq, seen } = await createClient();
    const { bq: operator } = await createClient();
    const { keys, headers } = bq.transport.capabilities;
    const keyAndHeaders = {
      ...(keys && { key: "ada" }),
      ...(headers && { headers: { plan: "pro" } }),
    };
    const runs: unknown[] = [];
    let isDown = true;
    const jobs = new Jobs(bq).handle(JOB, ({ n }, ctx) => {
      if (isDown) throw new NonRetriableError("down");
      runs.push({ n, attempt: ctx.attempt, key: ctx.key ?? undefined, plan: ctx.headers["plan"] });
    });
    const publish = (n: string, options = {}) =>
      jobs.publish(JOB, { n }, { messageId: queue + n, ...keyAndHeaders, ...options });
    const waitUntilDone = (n: string) =>
      eventually(async () => (await jobs.status(queue + n))?.state === "done", BROKER_WAIT);

    // All four jobs fail. Then one is published again, and succeeds.
    void bq.run();
    await publish("restarted");
    await publish("plain");
    await publish("album", { after: [{ message: JOB, data: { n: "part" }, ...keyAndHeaders }] });
    await eventually(() => seen.of("deadLettered").length === 4, BROKER_WAIT);
    isDown = false;
    await publish("restarted");
    await waitUntilDone("restarted");

    // If reading a queue has side effects on this broker, the plan requires `receive`.
    if (lookCost(operator)) await assert.rejects(planRetryJobs(operator, { queue }), /'receive'/);
    for (
      const { name, total, options } of [
        { name: "album", total: 2, options: { id: `${queue}album` } },
        { name: "plain", total: 1, options: { urn: JOB, queue } },
      ]
    ) {
      const plan = await planRetryJobs(operator, { ...options, receive: true });
      assert.deepEqual({ name, report: await plan.apply() }, {
        name,
        report: { done: total, total, failed: 0, stopped: false },
      });
      await waitUntilDone(name);
    }

    const deadLetters = await Array.fromAsync(
      search(operator, bq.internals.deadLetterQueueOf(queue), { receive: true }),
    );
    assert.deepEqual(
      runs,
      ["restarted", "part", "album", "plain"].map((n) => ({
        n,
        attempt: 1,
        key: keyAndHeaders.key,
        plan: keyAndHeaders.headers?.plan,
      })),
    );
    assert.deepEqual(deadLetters.map(({ data }) => data), [{ n: "restarted" }]);
  });
}

const noRedis = await brokers.absentRedis();
const redis = brokers.brokerOfFile(noRedis, () => brokers.startRedis());

for (const setUp of ["redis legacy", "redis zset"] as const) {
  test(
    `planRetryJobs() reruns failed jobs on ${setUp}`,
    () => assertJobsAreRetried(setUp, redis().url, redisCompanion(redis().url)),
    { ...TEST_OPTIONS, ignore: noRedis },
  );
}

for (const { name, open, ignore } of await clientsOfFile()) {
  test(`planRetryJobs() reruns failed jobs with a companion on ${name}`, async () => {
    const { executor, close } = await open();
    const companion = sqlCompanion(executor, { table: tableName() });
    await assertJobsAreRetried("redis legacy", redis().url, companion).finally(close);
  }, { ...TEST_OPTIONS, ignore: ignore || noRedis });
}

for (
  const { setUps, ignore, start } of [
    {
      setUps: ["rabbitmq classic"],
      ignore: await brokers.absentRabbitmq(),
      start: brokers.startRabbitmq,
    },
    { setUps: ["kafka partition"], ignore: await brokers.absentKafka(), start: brokers.startKafka },
    { setUps: ["artemis"], ignore: await brokers.absentArtemis(), start: brokers.startArtemis },
    { setUps: ["pulsar shared"], ignore: await brokers.absentPulsar(), start: brokers.startPulsar },
    {
      setUps: ["sqs standard", "sqs fifo"],
      ignore: await brokers.absentSqs(),
      start: brokers.startSqs,
    },
    {
      setUps: ["service-bus plain", "service-bus sessions"],
      ignore: absentPeer(),
      start: startPeer,
    },
  ] as const
) {
  test(`planRetryJobs() reruns failed jobs on ${setUps.join(" and ")}`, async () => {
    const broker = await start();
    try {
      for (const setUp of setUps) await assertJobsAreRetried(setUp, broker.url, memoryCompanion());
    } finally {
      await broker.stop();
    }
  }, { ...TEST_OPTIONS, ignore });
}
