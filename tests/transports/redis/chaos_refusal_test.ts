/**
 * A server that refuses: out of memory, or a key of the wrong type.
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

/** Sets or removes a memory limit that refuses every write. */
function limitMemory(scenario: Scenario, limit: "1" | "0"): Promise<unknown> {
  return scenario.withServer((client) => client.call("CONFIG", "SET", "maxmemory", limit));
}

for (const layout of LAYOUTS) {
  test(
    `${layout}: a server out of memory refuses publishes, takes acks, and continues`,
    async () => {
      await playOnRedis({ layout, port: redis().port, retryAfter: 600 }, async (scenario) => {
        const seen = recorder();
        const bq = scenario.client({ concurrency: 1, onEvent: seen });
        const done: unknown[] = [];
        let begun = false;
        const goOn = Promise.withResolvers<void>();
        bq.handle(URN, async ({ n }) => {
          begun = true;
          if (n === 0) await goOn.promise;
          done.push(n);
        });
        await bq.publish(URN, { n: 0 });
        const run = bq.run();
        await eventually(() => begun);
        await limitMemory(scenario, "1");
        try {
          await assert.rejects(bq.publish(URN, { n: 1 }, { timeoutMs: 5_000 }), (error: Error) => {
            assert.match(`${error.message} ${error.cause}`, /OOM|memory/);
            return true;
          });
          goOn.resolve();
          await eventually(async () => await scenario.size() === 0);
          assert.deepEqual(seen.of("settleFailed"), []);
        } finally {
          await limitMemory(scenario, "0");
        }
        await bq.publish(URN, { n: 2 });
        await eventually(() => done.includes(2));
        await bq.stop();
        await run;
        assert.deepEqual(done, [0, 2]);
        assert.equal(await scenario.size(), 0);
      });
    },
    { ignore, timeoutMs: TIMEOUT_MS },
  );

  test(`${layout}: a server that is out of memory is drained`, async () => {
    await playOnRedis({ layout, port: redis().port, retryAfter: 600 }, async (scenario) => {
      await scenario.publish(0, 100);
      await limitMemory(scenario, "1");
      let worker: WorkerProcess;
      try {
        worker = await scenario.worker({ concurrency: 4 });
        await scenario.drained();
      } finally {
        await limitMemory(scenario, "0");
      }
      assert.equal((await worker.stop()).code, 0);
      const { lost, duplicates } = await scenario.outcome();
      assert.deepEqual({ lost, duplicates }, { lost: [], duplicates: [] });
    });
  }, { ignore, timeoutMs: TIMEOUT_MS });

  test(
    `${layout}: a queue of the wrong type is reported, refused, and worked when it is gone`,
    async () => {
      await playOnRedis({ layout, port: redis().port }, async (scenario) => {
        const seen = recorder();
        const bq = scenario.client({ onEvent: seen });
        await scenario.withServer((client) => client.call("SET", scenario.key, "a string"));
        await assert.rejects(bq.publish(URN, { n: 1 }, { timeoutMs: 5_000 }), (error: Error) => {
          assert.match(`${error.message} ${error.cause}`, /WRONGTYPE/);
          return true;
        });
        const done: unknown[] = [];
        bq.handle(URN, ({ n }) => void done.push(n));
        const run = bq.run();
        const failed = await seen.waitFor("receiveFailed");
        assert.match(failed.error.message, /WRONGTYPE/);
        assert.ok(failed.backOffMs > 0);
        await scenario.withServer((client) => client.call("DEL", scenario.key));
        await bq.publish(URN, { n: 2 });
        await eventually(() => done.includes(2));
        await bq.stop();
        await run;
        assert.deepEqual(done, [2]);
      });
    },
    { ignore, timeoutMs: TIMEOUT_MS },
  );

  test(
    `${layout}: a dead-letter queue of the wrong type keeps the message until it is gone`,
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
