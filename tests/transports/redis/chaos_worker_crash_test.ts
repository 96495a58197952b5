/**
 * Kills Redis workers at each step of a message.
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

  // A kill between a write and its answer cannot write twice: record and settle are one step.
  // Contract: C172, G52, R92, R93.
  workerCrashTests(fixture, `${layout}: nothing is lost when a Redis worker is killed`, {
    recordedTwice: 0,
  });
  // Only this layout counts a crash in the body.
  if (layout === "zset") deadlyMessageTest(fixture, true);

  scenarioTest(
    fixture,
    `${layout}: a crash loop ends, and takes no neighbour`,
    async (scenario) => {
      await scenario.publish(0, 12);
      const options = { concurrency: 8, handlerMs: 20, dieOn: 2, maxAttempts: 2 };
      const waits: Promise<boolean>[] = [];
      let last = await scenario.worker(options);
      for (let deaths = 1;; deaths++) {
        waits.push(scenario.drained().then(() => false));
        if (!await Promise.race([last.ended.then(() => true), waits.at(-1)])) break;
        // Two crashes make eight suspects, up to three end a group, and two more show the cause.
        assert.ok(deaths <= 7, "the loop goes on");
        last = await scenario.worker(options);
      }
      await Promise.allSettled(waits);
      assert.equal((await last.stop()).code, 0);
      const { lost, dead } = await scenario.outcome();
      assert.deepEqual({ lost, dead }, { lost: [], dead: [2] });
    },
  );

  scenarioTest(
    fixture,
    `${layout}: nothing is lost when a Redis worker is killed while it stops`,
    async (scenario) => {
      await scenario.publish(0, 40);
      // The last handlers hang, so that the worker is still busy however late the test looks.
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
      assert.ok(duplicates.length <= 16, `duplicates ${duplicates}`);
    },
  );
}
