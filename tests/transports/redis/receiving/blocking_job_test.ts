/**
 * Tests a job that blocks the event loop for longer than its lease on every run, on a real Redis
 * (`transports/redis/subscription.ts`). Such a job must not repeat forever.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { systemClock } from "@bq/core/transport";
import { redis } from "@bq/redis";
import { absentRedis, brokerOfFile, startRedis } from "../../../fixtures/brokers/mod.ts";
import { URN } from "../../../fixtures/client.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { freshQueue } from "../../../fixtures/queue_fixture.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());
const LEASE_MS = 3_000;

// Each expired lease counts as a crash. These counts are the ones that the manual gives.
const RUNS_UNTIL_DEAD = { legacy: 4, zset: 5 };

for (const layout of ["legacy", "zset"] as const) {
  for (
    const { result, awaitsAbort, expected } of [
      { result: "returns is acknowledged", awaitsAbort: false, expected: { runs: 1, dead: 0 } },
      {
        result: "awaits is dead-lettered",
        awaitsAbort: true,
        expected: { runs: RUNS_UNTIL_DEAD[layout], dead: 1 },
      },
    ]
  ) {
    test(`on ${layout}, a job that blocks past its lease and then ${result}`, async () => {
      const queue = freshQueue();
      const transport = redis(broker().url, { layout, retryAfterMs: LEASE_MS });
      const bq = new BabelQueue(transport, { queue, deadLetter: true, onEvent() {} });
      let runs = 0;
      bq.handle(URN, async (_, { signal }) => {
        runs++;
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, LEASE_MS + 100);
        if (awaitsAbort) await systemClock.sleep(60_000, signal);
      });
      try {
        await bq.publish(URN, {});
        void bq.run();
        await eventually(async () => {
          // On `zset`, a message that is requeued passes through the delayed set.
          const { ready, delayed, inFlight } = await bq.size();
          assert.deepEqual({ ready, delayed, inFlight }, { ready: 0, delayed: 0, inFlight: 0 });
        }, { timeoutMs: 90_000 });

        assert.deepEqual({ runs, dead: (await bq.size(`${queue}.dlq`)).ready }, expected);
      } finally {
        await bq.close();
      }
    }, { ignore });
  }
}
