/**
 * Tests leases (`transports/redis/layouts/`) with two workers whose clocks are 120 s apart.
 *
 * A worker uses its own clock both to set a lease's deadline and to find expired leases. So if a
 * lease (`retryAfter`, in seconds) is shorter than this _skew_, the worker whose clock is ahead
 * sees every lease of the other worker as expired, and takes over its messages.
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
async function drainWithSkewedWorkers(scenario: Scenario): Promise<WorkerProcess> {
  await scenario.publish(0, MESSAGES / 2);
  // On zset each takeover uses an attempt, and the worker whose clock is behind may receive a
  // message any number of times. So `maxAttempts` is generous.
  const plan = { concurrency: 4, handlerMs: 20, maxAttempts: MESSAGES };
  const ahead = await scenario.worker({ ...plan, skewMs: SKEW_MS });
  const behind = await scenario.worker({ ...plan, skewMs: -SKEW_MS });
  await scenario.publish(MESSAGES / 2, MESSAGES);
  await scenario.drained();
  for (const worker of [ahead, behind]) assert.equal((await worker.stop()).code, 0);
  return behind;
}

for (const layout of LAYOUTS) {
  test(`${layout}: no message is lost if the clock skew is longer than the lease`, async () => {
    await playOnRedis({ layout, port: redis().port, retryAfter: 90 }, async (scenario) => {
      const behind = await drainWithSkewedWorkers(scenario);
      const { lost, duplicates, dead } = await scenario.outcome();
      assert.deepEqual({ lost, dead }, { lost: [], dead: [] });
      // Only a message that was taken over from the worker behind may run twice.
      const unexplainedDuplicates = duplicates.filter((n) => !behind.done.has(n));
      assert.deepEqual(unexplainedDuplicates, []);
    });
  }, { ignore, timeoutMs: 180_000 });

  test(
    `${layout}: a worker whose clock is ahead takes over another's running messages`,
    async () => {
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
    },
    { ignore, timeoutMs: 180_000 },
  );

  test(`${layout}: no message runs twice if the lease is longer than the clock skew`, async () => {
    await playOnRedis({ layout, port: redis().port, retryAfter: 600 }, async (scenario) => {
      await drainWithSkewedWorkers(scenario);
      const { lost, duplicates, dead } = await scenario.outcome();
      assert.deepEqual({ lost, duplicates, dead }, { lost: [], duplicates: [], dead: [] });
    });
  }, { ignore, timeoutMs: 180_000 });
}
