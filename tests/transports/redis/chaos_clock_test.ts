/**
 * Two workers whose clocks are two minutes apart.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { LAYOUTS, playOnRedis, type Scenario } from "./scenario.ts";
import type { WorkerProcess } from "../../fixtures/chaos/worker.ts";

const ignore = await absentRedis();
const redis = brokerOfFile(ignore, () => startRedis());
const SKEW_MS = 60_000;
const MESSAGES = 300;

/** Drains the queue with both workers, and returns the one whose clock is behind. */
async function workOff(scenario: Scenario): Promise<WorkerProcess> {
  await scenario.publish(0, MESSAGES / 2);
  // On zset each take-over uses an attempt, and chance decides how often the worker behind gets a message again.
  const plan = { concurrency: 4, handlerMs: 20, maxAttempts: MESSAGES };
  const ahead = await scenario.worker({ ...plan, skewMs: SKEW_MS });
  const behind = await scenario.worker({ ...plan, skewMs: -SKEW_MS });
  await scenario.publish(MESSAGES / 2, MESSAGES);
  await scenario.drained();
  for (const worker of [ahead, behind]) assert.equal((await worker.stop()).code, 0);
  return behind;
}

for (const layout of LAYOUTS) {
  test(`${layout}: clocks 60 s ahead and behind lose nothing`, async () => {
    // The worker ahead sees every lease of the other as expired, which causes duplicates.
    await playOnRedis({ layout, port: redis().port, retryAfter: 90 }, async (scenario) => {
      const behind = await workOff(scenario);
      const { lost, duplicates, dead } = await scenario.outcome();
      assert.deepEqual({ lost, dead }, { lost: [], dead: [] });
      const others = duplicates.filter((n) => !behind.done.has(n));
      assert.deepEqual(others, [], "handled twice without a reservation that was taken over");
    });
  }, { ignore, timeoutMs: 180_000 });

  test(`${layout}: the worker ahead takes over the messages of the worker behind`, async () => {
    await playOnRedis({ layout, port: redis().port, retryAfter: 90 }, async (scenario) => {
      const concurrency = 4;
      await scenario.publish(0, concurrency);
      const behind = await scenario.worker({ concurrency, hangFrom: 0, skewMs: -SKEW_MS });
      await behind.until(() => behind.begun.size === concurrency);
      const ahead = await scenario.worker({ concurrency, skewMs: SKEW_MS });
      await scenario.drained();
      assert.equal((await ahead.stop()).code, 0);
      const { lost, duplicates, dead } = await scenario.outcome();
      assert.deepEqual({ lost, duplicates, dead }, { lost: [], duplicates: [], dead: [] });
      assert.equal(ahead.done.size, concurrency);
    });
  }, { ignore, timeoutMs: 180_000 });

  test(`${layout}: nothing comes twice while a reservation is longer than the skew`, async () => {
    await playOnRedis({ layout, port: redis().port, retryAfter: 600 }, async (scenario) => {
      await workOff(scenario);
      const { lost, duplicates, dead } = await scenario.outcome();
      assert.deepEqual({ lost, duplicates, dead }, { lost: [], duplicates: [], dead: [] });
    });
  }, { ignore, timeoutMs: 180_000 });
}
