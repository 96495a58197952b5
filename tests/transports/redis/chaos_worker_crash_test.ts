/**
 * Tests that `transports/redis/` loses no message when a worker is killed at any step of handling
 * it.
 *
 * A message that was in flight during two crashes is a _suspect_. Workers run suspects in groups,
 * and finally alone, to find the one that causes the crashes (`runtime/isolation/`).
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { eventually } from "../../fixtures/harness.ts";
import { LAYOUTS, redisFixture } from "./scenario.ts";
import { scenarioTest } from "../../fixtures/chaos/fixture.ts";
import { deadlyMessageTest, workerCrashTests } from "../../fixtures/chaos/worker_crash_suite.ts";

const ignore = await absentRedis();
const redis = brokerOfFile(ignore, () => startRedis());

for (const layout of LAYOUTS) {
  const fixture = redisFixture(ignore, layout, redis);

  // One script writes a dead letter and settles its message, so a kill between the write and its
  // reply cannot duplicate the dead letter.
  // Contract: C172, G52, R92, R93.
  workerCrashTests(fixture, `${layout}: nothing is lost when a Redis worker is killed`, {
    recordedTwice: 0,
  });
  // Only this layout counts a crash in the body.
  if (layout === "zset") deadlyMessageTest(fixture, true);

  scenarioTest(
    fixture,
    `${layout}: a message that keeps crashing workers is dead-lettered, and no other message is`,
    async (scenario) => {
      await scenario.publish(0, 12);
      const crashingSerial = 2;
      const options = { concurrency: 8, handlerMs: 20, dieOn: crashingSerial, maxAttempts: 2 };

      // Replace each worker that crashes, until the queue is drained.
      const drainWaits: Promise<boolean>[] = [];
      let worker = await scenario.worker(options);
      for (let crashes = 1;; crashes++) {
        drainWaits.push(scenario.drained().then(() => false));
        const hasCrashed = await Promise.race([worker.ended.then(() => true), drainWaits.at(-1)]);
        if (!hasCrashed) break;
        // Two crashes make the eight messages in flight suspects. Up to three more happen in groups
        // of suspects, and two more while the crashing message runs alone.
        assert.ok(crashes <= 7, `${crashes} workers have crashed`);
        worker = await scenario.worker(options);
      }
      await Promise.allSettled(drainWaits);

      assert.equal((await worker.stop()).code, 0);
      const { lost, dead } = await scenario.outcome();
      assert.deepEqual({ lost, dead }, { lost: [], dead: [crashingSerial] });
    },
  );

  scenarioTest(
    fixture,
    `${layout}: nothing is lost when a Redis worker is killed while it stops`,
    async (scenario) => {
      await scenario.publish(0, 40);
      // The last handlers hang, so that the worker is still busy however late the test checks.
      const first = await scenario.worker({ concurrency: 8, handlerMs: 500, hangFrom: 32 });
      await eventually(() => first.done.size >= 8 && first.begun.size > first.done.size);
      first.askToStop();
      await eventually(() => first.lines.includes("stopping"));
      await first.kill();

      const second = await scenario.worker({ concurrency: 8 });
      await scenario.drained();
      assert.equal((await second.stop()).code, 0);
      const { lost, duplicates, dead } = await scenario.outcome();
      assert.deepEqual({ lost, dead }, { lost: [], dead: [] });
      // The budget for duplicates is twice the killed worker's concurrency.
      assert.ok(duplicates.length <= 16, `these messages ran more than once: ${duplicates}`);
    },
  );
}
