/**
 * Tests a redrive of every second dead letter in a long Redis list (`isInPlaceTooCostly` in
 * `features/redrive/batch.ts`).
 *
 * Each removal _in place_ must walk past the messages that stay. With this many _scattered_
 * messages, the redrive rewrites the queue instead, and republishes the others to its end.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { planRedrive } from "@bq/core/operations";
import { redrive } from "@bq/core/redrive";
import { redis } from "@bq/redis";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { bodiesOn, deadLetterBodies, idsOn, publishBodies } from "./records.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());
const QUEUE_LENGTH = 20_000;

for (const layout of ["legacy", "zset"] as const) {
  for (const method of ["planRedrive()", "redrive()"]) {
    test(
      `redis, ${layout}: ${method} moves scattered dead letters, and the others keep their bytes and order`,
      async () => {
        const bq = new BabelQueue(redis({ url: broker().url, layout }));
        try {
          const queue = crypto.randomUUID();
          const dlq = `${queue}.dlq`;
          const bodies = deadLetterBodies(QUEUE_LENGTH, queue);
          await publishBodies(bq, dlq, bodies);
          const selectedIds = await idsOn(bq, dlq, "data.shop:0");
          const { transport } = bq;
          const remove = transport.remove!.bind(transport);
          let removedInPlace = 0;
          transport.remove = (from, messages) => {
            removedInPlace += messages.length;
            return remove(from, messages);
          };

          if (method === "planRedrive()") {
            const plan = await planRedrive(bq, dlq, { where: "data.shop:0" });
            assert.match(plan.notes.join(), /republished to its end/);
            assert.equal((await plan.apply()).done, QUEUE_LENGTH / 2);
            assert.equal(removedInPlace, 0);
          } else {
            const result = await redrive(bq, dlq, { select: ({ data }) => data["shop"] === 0 });
            assert.equal(result.redriven, QUEUE_LENGTH / 2);
            assert.equal(result.skipped, QUEUE_LENGTH / 2);
            // Without a plan, the redrive starts in place and switches to a rewrite later.
            assert.ok(removedInPlace < QUEUE_LENGTH / 2, `${removedInPlace} were removed in place`);
          }

          assert.deepEqual(await idsOn(bq, queue), selectedIds);
          assert.deepEqual(await bodiesOn(bq, dlq), bodies.filter((_, n) => n % 2 === 1));
        } finally {
          await bq.close();
        }
      },
      { ignore },
    );
  }
}

test(
  "redis: a redrive that switches to a rewrite does not move a dead letter that arrived meanwhile",
  async () => {
    const bq = new BabelQueue(redis(broker().url));
    try {
      const queue = crypto.randomUUID();
      const dlq = `${queue}.dlq`;
      const bodies = deadLetterBodies(QUEUE_LENGTH, queue);
      await publishBodies(bq, dlq, bodies);

      const { redriven, skipped } = await redrive(bq, dlq, {
        select: ({ data }) => data["shop"] === 0,
        async onProgress({ item, redriven }): Promise<void> {
          // The first message fails again as soon as it has been moved.
          if (item.redriven && redriven === 1) await publishBodies(bq, dlq, bodies.slice(0, 1));
        },
      });

      assert.deepEqual({ redriven, skipped }, {
        redriven: QUEUE_LENGTH / 2,
        skipped: QUEUE_LENGTH / 2,
      });
      assert.equal((await bq.size(dlq)).ready, QUEUE_LENGTH / 2 + 1);
    } finally {
      await bq.close();
    }
  },
  { ignore },
);
