/**
 * Tests that a quorum queue gets a channel's last acknowledgements
 * (`transports/rabbitmq/receiving/open_consumers.ts`).
 *
 * A channel passes on the acknowledgements of about 32 AMQP consumers at a time, and drops the rest
 * if it closes before the queue has committed those. The brokers here commit slowly, so that a
 * close that does not wait always comes first.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { redrive } from "@bq/core/redrive";
import {
  deadLetterBodies,
  idsOn,
  publishBodies,
  redrivenBody,
  URN,
} from "../../../features/operations/records.ts";
import {
  absentRabbitmq,
  startRabbitmq,
  startRabbitmqCluster,
} from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type Fixture, withFixture } from "../fixture.ts";

/** More than two rounds of 32 consumers. */
const COUNT = 80;
const MESSAGES = Array.from({ length: COUNT }, (_, n) => redrivenBody(`m${n}`));
const QUORUM = { "x-queue-type": "quorum" };
const TIMEOUT_MS = 600_000;

/** Erlang code that lets a node write its quorum log only every 40 ms. */
const SLOW_DOWN_COMMITS = "spawn(fun Loop() -> sys:suspend(ra_log_wal), timer:sleep(40), " +
  "sys:resume(ra_log_wal), timer:sleep(1), Loop() end).";

/** Counts a queue's messages, once the broker has requeued whatever the closed channels held. */
async function finalCount({ admin }: Fixture, queue: string): Promise<number> {
  const channel = await admin.channel();
  return await eventually(async () => {
    const { consumerCount, messageCount } = await channel.checkQueue(queue);
    assert.equal(consumerCount, 0);
    return messageCount;
  });
}

async function countAfterRedrive(fixture: Fixture, url: string): Promise<number> {
  const deadLetterQueue = `${fixture.queue}.dlq`;
  await fixture.admin.declare(deadLetterQueue, QUORUM);
  const { bq } = fixture.client({}, fixture.transport({ url }));
  await publishBodies(bq, deadLetterQueue, deadLetterBodies(COUNT, fixture.queue));
  await redrive(bq, deadLetterQueue);
  assert.equal(await finalCount(fixture, fixture.queue), COUNT);
  return await finalCount(fixture, deadLetterQueue);
}

async function countAfterBrowsing(fixture: Fixture, url: string): Promise<number> {
  const { bq } = fixture.client({}, fixture.transport({ url }));
  await publishBodies(bq, fixture.queue, MESSAGES);
  await idsOn(bq, fixture.queue);
  return await finalCount(fixture, fixture.queue);
}

/** Handles all the messages as one batch, each from a consumer of its own, and stops. */
async function countAfterWorker(
  fixture: Fixture,
  url: string,
  receive: "get" | "consume",
): Promise<number> {
  const { bq } = fixture.client({ prefetch: 1 }, fixture.transport({ url, receive }));
  await publishBodies(bq, fixture.queue, MESSAGES);
  const batchSizes: number[] = [];
  bq.handleBatch(URN, (items) => void batchSizes.push(items.length), {
    maxSize: COUNT,
    maxWaitMs: 120_000,
  });
  await bq.consume({ maxMessages: COUNT, waitMs: 120_000 });
  await bq.close();
  assert.deepEqual(batchSizes, [COUNT]);
  return await finalCount(fixture, fixture.queue);
}

/** Runs each scenario on its own queue, whose leader is the node at `leaderUrl`. */
async function assertNoAckIsLost(leaderUrl: string, clientUrl: string): Promise<void> {
  const scenarios: Record<string, (fixture: Fixture) => Promise<number>> = {
    redrive: (fixture) => countAfterRedrive(fixture, clientUrl),
    browsing: (fixture) => countAfterBrowsing(fixture, clientUrl),
    pollingWorker: (fixture) => countAfterWorker(fixture, clientUrl, "get"),
    pushWorker: (fixture) => countAfterWorker(fixture, clientUrl, "consume"),
  };
  const countsAfter: Record<string, number> = {};
  await Promise.all(
    Object.entries(scenarios).map(([name, scenario]) =>
      withFixture({ url: leaderUrl }, async (fixture) => {
        await fixture.admin.declare(fixture.queue, QUORUM);
        countsAfter[name] = await scenario(fixture);
      })
    ),
  );
  assert.deepEqual(countsAfter, { redrive: 0, browsing: COUNT, pollingWorker: 0, pushWorker: 0 });
}

for (const version of [4, 3] as const) {
  test(
    `RabbitMQ ${version}: no acknowledged message returns after a tool or worker ends`,
    async () => {
      const broker = await startRabbitmq({ version });
      try {
        await broker.ctl("eval", SLOW_DOWN_COMMITS);
        await assertNoAckIsLost(broker.url, broker.url);
      } finally {
        await broker.stop();
      }
    },
    { ignore: await absentRabbitmq({ version }), timeoutMs: TIMEOUT_MS },
  );
}

test(
  "three nodes: no acknowledged message returns after a tool or worker on a follower ends",
  async () => {
    const cluster = await startRabbitmqCluster();
    try {
      const [leader, follower] = cluster.nodes;
      await Promise.all(
        cluster.nodes.map((node) => node.tool("rabbitmqctl", "eval", SLOW_DOWN_COMMITS)),
      );
      await assertNoAckIsLost(leader.url, follower.url);
    } finally {
      await cluster.stop();
    }
  },
  { ignore: await absentRabbitmq({ own: true }), timeoutMs: TIMEOUT_MS },
);
