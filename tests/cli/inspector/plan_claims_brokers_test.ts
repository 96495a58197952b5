/**
 * Tests on real brokers that a plan says what it can see, and no more.
 *
 * @module
 * @level long
 */

import { BabelQueue } from "@bq/core";
import { rabbitmq } from "@bq/rabbitmq";
import { redis } from "@bq/redis";
import assert from "node:assert/strict";
import {
  absentRabbitmq,
  absentRedis,
  startRabbitmq,
  startRedis,
} from "../../fixtures/brokers/mod.ts";
import { eventually } from "../../fixtures/harness.ts";
import { assertExitCode, runBq } from "../command.ts";
import { linkTo, test, URN, visibleText, Visit } from "./site.ts";

const PLAN = "/plan?queue=orders";
const TRIAL = { action: "redrive", trial: "true" };
const ON_REDIS = { ignore: await absentRedis(), sanitize: false };
const WORKER = { queue: "orders", onEvent(): void {} };

async function fail({ bq }: Visit, count: number): Promise<void> {
  for (let n = 0; n < count; n++) await bq.publish(URN, { n });
  await bq.consume({ maxMessages: count });
}

test("beside a worker without a companion, a plan's consumers are unknown", async () => {
  const server = await startRedis({ own: true });
  const visit = new Visit({}, redis(server.url), { companion: true });
  const worker = new BabelQueue(redis(server.url), WORKER).handle(URN, () => {});
  try {
    await fail(visit, 1);
    void worker.run();
    await eventually(() => worker.health().queues.length === 1);

    const text = visibleText(await visit.post(PLAN, { action: "redrive" }));
    assert.match(text, /Consumers orders unknown/);
    assert.doesNotMatch(text, /No running worker/);

    const env = { BQ_URL: server.url, BQ_COMPANION: server.url };
    const args = ["dlq", "redrive", "orders.dlq", "--dry-run", "--json"];
    const { consumers, warnings } = JSON.parse(assertExitCode(await runBq(args, { env })).stdout);
    assert.deepEqual({ consumers, warnings }, { consumers: { orders: null }, warnings: [] });
  } finally {
    await Promise.all([worker.close(), visit.bq.close()]);
    await server.stop();
  }
}, ON_REDIS);

const HOUR_MS = 3_600_000;
const RETRIES = [
  // A companion takes a long retry, even if the worker would be allowed to keep it.
  {
    where: "in the companion despite maxLocalDelayMs",
    companion: true,
    maxLocalDelayMs: HOUR_MS,
    status: "5 retrying",
  },
  { where: "in the companion", companion: true, maxLocalDelayMs: 0, status: "5 retrying" },
  {
    where: "in the worker",
    companion: false,
    maxLocalDelayMs: HOUR_MS,
    status: "5 running or retrying",
  },
];

for (const { where, companion, maxLocalDelayMs, status } of RETRIES) {
  test(`a trial whose retries wait ${where} reports '${status}'`, async () => {
    const server = await startRedis({ own: true });
    const options = companion ? { companion } : {};
    const visit = new Visit({}, redis(server.url), options);
    const worker = new BabelQueue(redis(server.url), {
      ...WORKER,
      ...options,
      retry: { baseMs: HOUR_MS, maxMs: HOUR_MS, jitter: "none", maxLocalDelayMs },
    });
    let runs = 0;
    worker.handle(URN, () => Promise.reject(new Error(`failure ${++runs}`)));
    try {
      await fail(visit, 7);
      const plan = await visit.post(PLAN, TRIAL);
      await visit.apply(plan);
      void worker.run({ concurrency: 5 });
      await eventually(() => runs >= 5);
      await eventually(async () =>
        assert.match(await visit.report(plan), new RegExp(`status: ${status} Check`))
      );
    } finally {
      await Promise.all([worker.close(), visit.bq.close()]);
      await server.stop();
    }
  }, ON_REDIS);
}

test("a running plan says that it is waiting while Redis is down", async () => {
  const server = await startRedis({ own: true });
  const visit = new Visit({}, redis(server.url));
  try {
    await fail(visit, 83);
    const plan = await visit.post(PLAN, { action: "redrive" });
    // At this rate no second write is in flight, whose loss would end the plan with an error.
    await visit.post(linkTo("apply", plan), { rate: "0.001" });
    const running = await eventually(async () => {
      const page = await visit.get(plan.path);
      assert.match(visibleText(page), / 1 of 83 redriven/);
      return page;
    });
    assert.doesNotMatch(visibleText(running), /Waiting for/);
    await server.stop();
    await eventually(async () =>
      assert.match(visibleText(await visit.get(plan.path)), /of 83 redriven Waiting for the broker/)
    );
    await visit.post(linkTo("stop", running));
  } finally {
    await visit.bq.close();
    await server.stop();
  }
}, ON_REDIS);

test("on RabbitMQ without a companion, a trial says why it cannot see the outcomes", async () => {
  const server = await startRabbitmq({ own: true });
  const visit = new Visit({}, rabbitmq(server.url));
  try {
    await fail(visit, 7);
    const text = await visit.apply(await visit.post(PLAN, TRIAL));
    assert.match(text, /outcomes cannot be seen here .* only by receiving .* Without a companion/);
    assert.doesNotMatch(text, /Check again/);
  } finally {
    await visit.bq.close();
    await server.stop();
  }
}, { ignore: await absentRabbitmq({ own: true }), sanitize: false });
