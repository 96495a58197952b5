/**
 * A retry of jobs on each real broker, and with each store.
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

const PATIENT = { timeoutMs: 90_000 };
const LONG = { timeoutMs: 400_000, sanitize: false };

/** Four jobs fail. A parent and its part are retried by id, one job by URN, and one is done by then. */
function retryOn(setUp: SetUpName, url: string, companion: Companion): Promise<void> {
  return new QueueFixture().run(async (fixture) => {
    const { create, suffix = "" } = SET_UP_BY_NAME[setUp];
    const queue = fixture.queue + suffix;
    const place = {
      trial: { setUp, feature: "plain", event: "pauses", handlers: 1 },
      url,
      queue,
    } as const;
    await create?.(place);
    const client = async () =>
      fixture.clientOn(await transportOf(place), { queue, companion, deadLetter: true });
    const [{ bq, seen }, { bq: tool }] = [await client(), await client()];
    const { keys, headers } = bq.transport.capabilities;
    const carried = { ...(keys && { key: "ada" }), ...(headers && { headers: { plan: "pro" } }) };
    const runs: unknown[] = [];
    let isDown = true;
    const jobs = new Jobs(bq).handle(JOB, ({ n }, ctx) => {
      if (isDown) throw new NonRetriableError("down");
      runs.push({ n, attempt: ctx.attempt, key: ctx.key ?? undefined, plan: ctx.headers["plan"] });
    });
    const publish = (n: string, more = {}) =>
      jobs.publish(JOB, { n }, { messageId: queue + n, ...carried, ...more });
    const done = (n: string) =>
      eventually(async () => (await jobs.status(queue + n))?.state === "done", PATIENT);
    void bq.run();
    await publish("restarted");
    await publish("plain");
    await publish("album", { after: [{ message: JOB, data: { n: "part" }, ...carried }] });
    await eventually(() => seen.of("deadLettered").length === 4, PATIENT);
    isDown = false;
    await publish("restarted");
    await done("restarted");

    if (lookCost(tool)) await assert.rejects(planRetryJobs(tool, { queue }), /'receive'/);
    for (
      const [n, total, options] of [["album", 2, { id: `${queue}album` }], ["plain", 1, {
        urn: JOB,
        queue,
      }]] as const
    ) {
      const plan = await planRetryJobs(tool, { ...options, receive: true });
      assert.deepEqual(await plan.apply(), { done: total, total, failed: 0, stopped: false });
      await done(n);
    }
    const left = await Array.fromAsync(
      search(tool, bq.internals.deadLetterQueueOf(queue), { receive: true }),
    );
    assert.deepEqual({ runs, left: left.map(({ data }) => data) }, {
      runs: ["restarted", "part", "album", "plain"].map((n) => ({
        n,
        attempt: 1,
        key: carried.key,
        plan: carried.headers?.plan,
      })),
      left: [{ n: "restarted" }],
    });
  });
}

const noRedis = await brokers.absentRedis();
const redis = brokers.brokerOfFile(noRedis, () => brokers.startRedis());

for (const setUp of ["redis legacy", "redis zset"] as const) {
  test(
    `jobs are retried on ${setUp}`,
    () => retryOn(setUp, redis().url, redisCompanion(redis().url)),
    { ...LONG, ignore: noRedis },
  );
}

for (const { name, open, ignore } of await clientsOfFile()) {
  test(`jobs are retried with a companion on ${name}`, async () => {
    const { executor, close } = await open();
    const companion = sqlCompanion(executor, { table: tableName() });
    await retryOn("redis legacy", redis().url, companion).finally(close);
  }, { ...LONG, ignore: ignore || noRedis });
}

for (
  const [setUps, ignore, start] of [
    [["rabbitmq classic"], await brokers.absentRabbitmq(), brokers.startRabbitmq],
    [["kafka partition"], await brokers.absentKafka(), brokers.startKafka],
    [["artemis"], await brokers.absentArtemis(), brokers.startArtemis],
    [["pulsar shared"], await brokers.absentPulsar(), brokers.startPulsar],
    [["sqs standard", "sqs fifo"], await brokers.absentSqs(), brokers.startSqs],
    [["service-bus plain", "service-bus sessions"], absentPeer(), startPeer],
  ] as const
) {
  test(`jobs are retried on ${setUps.join(" and ")}`, async () => {
    const broker = await start();
    try {
      for (const setUp of setUps) await retryOn(setUp, broker.url, memoryCompanion());
    } finally {
      await broker.stop();
    }
  }, { ...LONG, ignore });
}
