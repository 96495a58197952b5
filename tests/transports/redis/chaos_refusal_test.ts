/**
 * Tests a running worker on `transports/redis/` while the server refuses commands, because it is
 * out of memory or because a queue's key holds a string instead of a list.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { recorder } from "@bq/core/testing";
import { eventually, test } from "../../fixtures/harness.ts";
import { URN } from "../../fixtures/chaos/plan.ts";
import { LAYOUTS, playOnRedis, type Scenario } from "./scenario.ts";
import type { WorkerProcess } from "../../fixtures/chaos/worker.ts";

const ignore = await absentRedis({ own: true });
const redis = brokerOfFile(
  ignore,
  () => startRedis({ conf: [["maxmemory-policy", "noeviction"]] }),
);
const TIMEOUT_MS = 120_000;

/** Sets `maxmemory`. With "1" (byte) the server is out of memory, and "0" removes the limit. */
function setMaxMemory(scenario: Scenario, limit: "1" | "0"): Promise<unknown> {
  return scenario.withServer((client) => client.call("CONFIG", "SET", "maxmemory", limit));
}

for (const layout of LAYOUTS) {
  test(
    `${layout}: acks succeed while the server is out of memory, and publishes fail until it has room`,
    async () => {
      await playOnRedis({ layout, port: redis().port, retryAfter: 600 }, async (scenario) => {
        const seen = recorder();
        const bq = scenario.client({ concurrency: 1, onEvent: seen });
        const handled: unknown[] = [];
        let hasStarted = false;
        const mayFinish = Promise.withResolvers<void>();
        bq.handle(URN, async ({ n }) => {
          hasStarted = true;
          if (n === 0) await mayFinish.promise;
          handled.push(n);
        });
        await bq.publish(URN, { n: 0 });
        const run = bq.run();
        await eventually(() => hasStarted);

        // The server runs out of memory while message 0 is being handled.
        await setMaxMemory(scenario, "1");
        try {
          await assert.rejects(bq.publish(URN, { n: 1 }, { timeoutMs: 5_000 }), (error: Error) => {
            assert.match(`${error.message} ${error.cause}`, /OOM|memory/);
            return true;
          });
          mayFinish.resolve();
          await eventually(async () => await scenario.size() === 0);
          assert.deepEqual(seen.of("settleFailed"), []);
        } finally {
          await setMaxMemory(scenario, "0");
        }

        // The server has room again.
        await bq.publish(URN, { n: 2 });
        await eventually(() => handled.includes(2));
        await bq.stop();
        await run;
        assert.deepEqual(handled, [0, 2]);
        assert.equal(await scenario.size(), 0);
      });
    },
    { ignore, timeoutMs: TIMEOUT_MS },
  );

  test(`${layout}: a worker drains its queue while the server is out of memory`, async () => {
    await playOnRedis({ layout, port: redis().port, retryAfter: 600 }, async (scenario) => {
      await scenario.publish(0, 100);
      await setMaxMemory(scenario, "1");
      let worker: WorkerProcess;
      try {
        worker = await scenario.worker({ concurrency: 4 });
        await scenario.drained();
      } finally {
        await setMaxMemory(scenario, "0");
      }
      assert.equal((await worker.stop()).code, 0);
      const { lost, duplicates } = await scenario.outcome();
      assert.deepEqual({ lost, duplicates }, { lost: [], duplicates: [] });
    });
  }, { ignore, timeoutMs: TIMEOUT_MS });

  test(
    `${layout}: publishes and receives fail until a queue key of the wrong type is deleted`,
    async () => {
      await playOnRedis({ layout, port: redis().port }, async (scenario) => {
        const seen = recorder();
        const bq = scenario.client({ onEvent: seen });
        await scenario.withServer((client) => client.call("SET", scenario.key, "a string"));
        await assert.rejects(bq.publish(URN, { n: 1 }, { timeoutMs: 5_000 }), (error: Error) => {
          assert.match(`${error.message} ${error.cause}`, /WRONGTYPE/);
          return true;
        });
        const handled: unknown[] = [];
        bq.handle(URN, ({ n }) => void handled.push(n));
        const run = bq.run();
        const failed = await seen.waitFor("receiveFailed");
        assert.match(failed.error.message, /WRONGTYPE/);
        assert.ok(failed.backOffMs > 0, `the backoff is ${failed.backOffMs} ms`);

        // The same worker recovers once the key is deleted.
        await scenario.withServer((client) => client.call("DEL", scenario.key));
        await bq.publish(URN, { n: 2 });
        await eventually(() => handled.includes(2));
        await bq.stop();
        await run;
        assert.deepEqual(handled, [2]);
      });
    },
    { ignore, timeoutMs: TIMEOUT_MS },
  );

  test(
    `${layout}: a failed message stays in its queue until a dead-letter key of the wrong type is deleted`,
    async () => {
      await playOnRedis({ layout, port: redis().port, retryAfter: 2 }, async (scenario) => {
        const seen = recorder();
        const bq = scenario.client({ onEvent: seen, maxAttempts: 1, deadLetter: true });
        bq.handle(URN, () => {
          throw new Error("asked to fail");
        });
        await scenario.withServer((client) => client.call("SET", scenario.deadKey, "a string"));
        await bq.publish(URN, { n: 1 });
        const run = bq.run();
        await seen.waitFor("writeFailed");
        assert.deepEqual(seen.of("deadLettered"), []);
        assert.notEqual(await scenario.size(), 0);

        // Once the key is deleted, the dead letter can be written.
        await scenario.withServer((client) => client.call("DEL", scenario.deadKey));
        await seen.waitFor("deadLettered");
        await eventually(async () => await scenario.size() === 0);
        await bq.stop();
        await run;
        assert.equal(
          await scenario.withServer((client) => client.call("LLEN", scenario.deadKey)),
          1,
        );
      });
    },
    { ignore, timeoutMs: TIMEOUT_MS },
  );
}
