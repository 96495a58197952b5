/**
 * A RabbitMQ that is killed, restarted, frozen, and that closes connections under load.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { fakeClock } from "@bq/core/testing";
import { rabbitmq } from "@bq/rabbitmq";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { URN } from "../../fixtures/chaos/plan.ts";
import { playOnRabbitmq, rabbitmqFixture, type RabbitmqScenario } from "./scenario.ts";
import { frozenCloseTest } from "../../fixtures/chaos/socket_suite.ts";

const ignore = await absentRabbitmq({ own: true });
const broker = brokerOfFile(ignore, () => startRabbitmq({ own: true }));
const TIMEOUT_MS = 240_000;
const CONCURRENCY = 4;

/** Makes the node write its declared queues to disk. By itself it does that within a few seconds. */
async function writeDown(): Promise<void> {
  await broker().ctl("eval", "catch mnesia:sync_log(), [dets:sync(T) || T <- dets:all()].");
}

for (const type of ["classic", "quorum"] as const) {
  test(
    `nothing is lost when the RabbitMQ broker is killed under load, ${type} queue`,
    () =>
      playOnRabbitmq({ broker: broker(), type }, async (scenario) => {
        await scenario.publish(0, 300);
        await writeDown();
        const worker = await scenario.worker({
          concurrency: CONCURRENCY,
          handlerMs: 10,
          maxAttempts: 100,
        });
        await worker.until(() => worker.done.size >= 40);
        await broker().kill();
        const before = new Set(worker.begun.keys());
        await broker().restart();
        await scenario.publish(300, 320);
        await settled(scenario, worker);
        const { lost, duplicates, dead } = await scenario.outcome();
        assert.deepEqual({ lost, dead }, { lost: [], dead: [] });
        // An acknowledgement has no confirmation: the broker may lose the last ones.
        assert.deepEqual(duplicates.filter((n) => !before.has(n)), []);
      }),
    { ignore, timeoutMs: TIMEOUT_MS },
  );

  test(
    `rabbitmq, ${type}: a worker continues after a restart and after its connections were closed`,
    () =>
      playOnRabbitmq({ broker: broker(), type }, async (scenario) => {
        await scenario.publish(0, 300);
        const worker = await scenario.worker({
          concurrency: CONCURRENCY,
          handlerMs: 10,
          maxAttempts: 100,
        });
        await worker.until(() => worker.done.size >= 40);
        await broker().restart();
        await worker.until(() => worker.done.size >= 80);
        await broker().ctl("close_all_connections", "asked to");
        await worker.until(() => worker.done.size >= 120);
        await settled(scenario, worker);
        const { lost, duplicates, dead } = await scenario.outcome();
        assert.deepEqual({ lost, dead }, { lost: [], dead: [] });
        const allowed = 2 * 3 * CONCURRENCY;
        assert.ok(duplicates.length <= allowed, `${duplicates.length} of ${allowed} duplicates`);
      }),
    { ignore, timeoutMs: TIMEOUT_MS },
  );
}

async function settled(
  scenario: RabbitmqScenario,
  worker: Awaited<ReturnType<RabbitmqScenario["worker"]>>,
): Promise<void> {
  await scenario.drained();
  assert.equal((await worker.stop()).code, 0);
  // A quorum queue reports its counts every few seconds.
  await eventually(async () => assert.equal(await scenario.unsettled(), 0));
}

test(
  "rabbitmq: publishes around a SIGKILL are confirmed and stored, or reported as uncertain",
  () =>
    playOnRabbitmq({ broker: broker() }, async (scenario) => {
      const client = scenario.client();
      const confirmed: number[] = [];
      let failed = 0;
      let going = true;
      await client.publish(URN, { n: 0 });
      scenario.expect(0);
      await writeDown();
      const publishing = Promise.all(Array.from({ length: 8 }, async (_, offset) => {
        for (let n = offset + 1; going; n += 8) {
          try {
            await client.publish(URN, { n }, { timeoutMs: TIMEOUT_MS });
            confirmed.push(n);
          } catch {
            failed++;
          }
        }
      }));
      await eventually(() => confirmed.length > 200);
      await broker().kill();
      await broker().restart();
      const before = confirmed.length;
      await eventually(() => confirmed.length > before + 100, { timeoutMs: TIMEOUT_MS });
      going = false;
      await publishing;
      for (const n of confirmed) scenario.expect(n);
      const worker = await scenario.worker({ concurrency: 16 });
      await scenario.drained();
      await worker.stop();
      const { lost, dead } = await scenario.outcome();
      assert.deepEqual({ lost, dead }, { lost: [], dead: [] });
      // One message in flight each handler at the kill.
      assert.ok(failed <= 8, `${failed} failed`);
    }),
  { ignore, timeoutMs: TIMEOUT_MS },
);

test("rabbitmq: a kill just after a quorum queue was declared gives a warning", async () => {
  const clock = fakeClock();
  const warnings: string[] = [];
  let isDown = false;
  const transport = rabbitmq({ url: broker().url, arguments: { "x-queue-type": "quorum" } });
  const bq = new BabelQueue(transport, {
    clock,
    onEvent(event) {
      isDown ||= event.type === "disconnected";
      if (event.type === "warning") warnings.push(`${event.exception}: ${event.message}`);
    },
  });
  try {
    await bq.publish(URN, {}, { queue: "old" });
    await clock.advance(10_001);
    await bq.publish(URN, {}, { queue: "new" });
    // A queue that the kill has broken would disturb the later tests.
    await writeDown();
    await broker().kill();
    await broker().restart();
    await eventually(() => isDown);
    assert.equal(warnings.length, 1);
    assert.match(warnings[0]!, /^rabbitmqNewQueue: .* just after 'new' was declared/);
  } finally {
    await bq.close();
  }
}, { ignore, timeoutMs: TIMEOUT_MS });

frozenCloseTest(rabbitmqFixture(ignore, broker), "broker");
