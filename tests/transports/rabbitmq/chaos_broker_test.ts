/**
 * Tests `transports/rabbitmq/` under load while the broker is killed, restarts, freezes or closes
 * its connections.
 *
 * Messages are numbered. `scenario.outcome()` lists the numbers that were lost, duplicated or
 * dead-lettered.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { BabelQueue, PublishUncertainError } from "@bq/core";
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

/** Makes the node write its queue declarations to disk, which can otherwise take a few seconds. */
async function syncQueuesToDisk(): Promise<void> {
  await broker().ctl("eval", "catch mnesia:sync_log(), [dets:sync(T) || T <- dets:all()].");
}

for (const type of ["classic", "quorum"] as const) {
  test(
    `nothing is lost when the RabbitMQ broker is killed under load, ${type} queue`,
    () =>
      playOnRabbitmq({ broker: broker(), type }, async (scenario) => {
        await scenario.publish(0, 300);
        await syncQueuesToDisk();
        const worker = await scenario.worker({
          concurrency: CONCURRENCY,
          handlerMs: 10,
          maxAttempts: 100,
        });
        await worker.until(() => worker.done.size >= 40);
        await broker().kill();
        const startedBeforeKill = new Set(worker.begun.keys());
        await broker().restart();
        await scenario.publish(300, 320);
        await assertDrainsAndStops(scenario, worker);
        const { lost, duplicates, dead } = await scenario.outcome();
        assert.deepEqual({ lost, dead }, { lost: [], dead: [] });
        // Acknowledgements are not confirmed, so the broker may lose the last ones before the kill.
        assert.deepEqual(duplicates.filter((n) => !startedBeforeKill.has(n)), []);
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
        await assertDrainsAndStops(scenario, worker);
        const { lost, duplicates, dead } = await scenario.outcome();
        assert.deepEqual({ lost, dead }, { lost: [], dead: [] });
        // The budget is 3 duplicates per handler for each of the 2 disconnections.
        const allowed = 2 * 3 * CONCURRENCY;
        assert.ok(
          duplicates.length <= allowed,
          `${duplicates.length} duplicates, limit ${allowed}`,
        );
      }),
    { ignore, timeoutMs: TIMEOUT_MS },
  );
}

/** Waits for the queue to drain, then asserts a clean exit that leaves no message unsettled. */
async function assertDrainsAndStops(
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
      const publisherCount = 8;
      const errors: unknown[] = [];
      let isPublishing = true;
      await client.publish(URN, { n: 0 });
      scenario.expect(0);
      await syncQueuesToDisk();
      const publishing = Promise.all(Array.from({ length: publisherCount }, async (_, offset) => {
        for (let n = offset + 1; isPublishing; n += publisherCount) {
          try {
            await client.publish(URN, { n }, { timeoutMs: TIMEOUT_MS });
            confirmed.push(n);
          } catch (error) {
            errors.push(error);
          }
        }
      }));

      // Kill the broker while the publishers run, and let them continue after its restart.
      await eventually(() => confirmed.length > 200);
      await broker().kill();
      await broker().restart();
      const confirmedAtRestart = confirmed.length;
      await eventually(() => confirmed.length > confirmedAtRestart + 100, {
        timeoutMs: TIMEOUT_MS,
      });
      isPublishing = false;
      await publishing;

      // Every confirmed message must reach a worker.
      for (const n of confirmed) scenario.expect(n);
      const worker = await scenario.worker({ concurrency: 16 });
      await scenario.drained();
      await worker.stop();
      const { lost, dead } = await scenario.outcome();
      assert.deepEqual({ lost, dead }, { lost: [], dead: [] });
      // Each publisher has one message in flight at the kill.
      assert.ok(errors.length <= publisherCount, `${errors.length} publishes failed`);
      for (const error of errors) {
        assert.ok(error instanceof PublishUncertainError, `a publish failed with ${error}`);
      }
    }),
  { ignore, timeoutMs: TIMEOUT_MS },
);

test(
  "rabbitmq: the client warns if the broker is killed just after a quorum queue was declared",
  async () => {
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
      // A queue counts as just declared for 10 s, so the warning must not name 'old'.
      await clock.advance(10_001);
      await bq.publish(URN, {}, { queue: "new" });
      // A queue that the kill has broken would disturb the later tests.
      await syncQueuesToDisk();
      await broker().kill();
      await broker().restart();
      await eventually(() => isDown);
      assert.equal(warnings.length, 1);
      assert.match(warnings[0]!, /^rabbitmqNewQueue: .* just after 'new' was declared/);
    } finally {
      await bq.close();
    }
  },
  { ignore, timeoutMs: TIMEOUT_MS },
);

frozenCloseTest(rabbitmqFixture(ignore, broker), "broker");
