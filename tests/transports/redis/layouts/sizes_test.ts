/**
 * Tests that a failing message's attempts are counted the same way at every body size, on both
 * Redis layouts (`transports/redis/layouts/`). Large bodies take different code paths.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { redis } from "@bq/redis";
import { text } from "../../../fixtures/bytes.ts";
import { freshQueue } from "../../../fixtures/queue_fixture.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());
const URN = "urn:babel:orders:created";

for (const layout of ["legacy", "zset"] as const) {
  for (const size of [1_000, 200_000, 5_000_000]) {
    test(
      `${layout}: a failing message of ${size} bytes is dead-lettered after its three attempts`,
      async () => {
        const queue = freshQueue();
        const attempts: number[] = [];
        const stop = new AbortController();
        const bq = new BabelQueue(redis({ url: broker().url, layout }), {
          queue,
          maxAttempts: 3,
          retry: { baseMs: 0 },
          pollTimeoutMs: 100,
          onEvent(event) {
            if (event.type === "deadLettered") stop.abort();
          },
        });
        bq.handle(URN, (_, ctx) => {
          attempts.push(ctx.attempt);
          throw new Error("failed");
        });

        await bq.publish(URN, { pad: "x".repeat(size) });
        await bq.run({ signal: stop.signal });
        const records: { attempts: number; dead_letter: { attempts: number } }[] = [];
        for await (const { body } of bq.peek(`${queue}.dlq`)) {
          records.push(JSON.parse(text(body)));
        }
        await bq.close();

        assert.deepEqual(attempts, [1, 2, 3]);
        assert.deepEqual(
          records.map((record) => ({
            inBody: record.attempts,
            inDeadLetter: record.dead_letter.attempts,
          })),
          [{ inBody: 3, inDeadLetter: 3 }],
        );
      },
      { ignore },
    );
  }
}
