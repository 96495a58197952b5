/**
 * Tests that `transports/redis/` loses no message on Valkey when workers are killed or the server
 * restarts. The server persists its data.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { killUnderLoad } from "../../fixtures/chaos/crash.ts";
import { LAYOUTS, playOnRedis } from "./scenario.ts";

const ignore = await absentRedis({ kind: "valkey", own: true });
const valkey = brokerOfFile(ignore, () => startRedis({ kind: "valkey", persistent: true }));
const TIMEOUT_MS = 240_000;

for (const layout of LAYOUTS) {
  test(`${layout}: nothing is lost when a Valkey worker is killed under load`, async () => {
    await playOnRedis(
      { layout, port: valkey().port, retryAfter: 2 },
      (scenario) => killUnderLoad(scenario),
    );
  }, { ignore, timeoutMs: TIMEOUT_MS });

  test(`${layout}: a worker handles every message although Valkey restarts`, async () => {
    await playOnRedis({ layout, port: valkey().port }, async (scenario) => {
      await scenario.publish(0, 200);
      const worker = await scenario.worker({ handlerMs: 10 });
      await worker.until(() => worker.done.size >= 40);
      await valkey().restart();
      await scenario.drained();
      assert.equal((await worker.stop()).code, 0);
      const { lost, dead } = await scenario.outcome();
      assert.deepEqual({ lost, dead }, { lost: [], dead: [] });
    });
  }, { ignore, timeoutMs: TIMEOUT_MS });
}
