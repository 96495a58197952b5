/**
 * Tests that `transports/redis/` loses no message on a Redis Cluster when workers are killed or all
 * nodes restart. The nodes persist their data.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { killUnderLoad } from "../../fixtures/chaos/crash.ts";
import { LAYOUTS, playOnRedis, type ScenarioOptions } from "./scenario.ts";

const ignore = await absentRedis({ cluster: true, own: true });
const redis = brokerOfFile(ignore, () => startRedis({ cluster: true, persistent: true }));
const TIMEOUT_MS = 300_000;

for (const layout of LAYOUTS) {
  const options = (): ScenarioOptions => {
    const { port, ports } = redis();
    return { layout, port, cluster: ports, retryAfter: 2 };
  };

  test(`${layout}: nothing is lost when a Redis Cluster worker is killed under load`, async () => {
    await playOnRedis(options(), (scenario) => killUnderLoad(scenario));
  }, { ignore, timeoutMs: TIMEOUT_MS });

  test(`${layout}: a worker handles every message although all cluster nodes restart`, async () => {
    await playOnRedis(options(), async (scenario) => {
      await scenario.publish(0, 200);
      const worker = await scenario.worker({ handlerMs: 10 });
      await worker.until(() => worker.done.size >= 40);
      await redis().restart();
      await scenario.drained();
      assert.equal((await worker.stop()).code, 0);
      const { lost, dead } = await scenario.outcome();
      assert.deepEqual({ lost, dead }, { lost: [], dead: [] });
    });
  }, { ignore, timeoutMs: TIMEOUT_MS });
}
