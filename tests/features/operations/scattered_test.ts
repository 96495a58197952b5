/**
 * A redrive of many scattered dead letters on Redis, where each removal in place would walk the list.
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
const LENGTH = 20_000;

for (const layout of ["legacy", "zset"] as const) {
  for (const way of ["a plan", "select"]) {
    test(`redis, ${layout}: with ${way}, the others keep their bytes and order`, async () => {
      const bq = new BabelQueue(redis({ url: broker().url, layout }));
      try {
        const queue = crypto.randomUUID();
        const [dlq, bodies] = [`${queue}.dlq`, deadLetterBodies(LENGTH, queue)];
        await publishBodies(bq, dlq, bodies);
        const ids = await idsOn(bq, dlq, "data.shop:0");
        const { transport } = bq;
        const remove = transport.remove!.bind(transport);
        let removed = 0;
        transport.remove = (from, some) => (removed += some.length, remove(from, some));
        if (way === "a plan") {
          const plan = await planRedrive(bq, dlq, { where: "data.shop:0" });
          assert.match(plan.notes.join(), /republished to its end/);
          assert.deepEqual([(await plan.apply()).done, removed], [LENGTH / 2, 0]);
        } else {
          const result = await redrive(bq, dlq, { select: ({ data }) => data["shop"] === 0 });
          assert.deepEqual([result.redriven, result.skipped], [LENGTH / 2, LENGTH / 2]);
          assert.ok(removed < LENGTH / 2);
        }
        assert.deepEqual(await idsOn(bq, queue), ids);
        assert.deepEqual(await bodiesOn(bq, dlq), bodies.filter((_, n) => n % 2 === 1));
      } finally {
        await bq.close();
      }
    }, { ignore });
  }
}

test("redis: a redrive that starts over leaves a dead letter that arrived meanwhile", async () => {
  const bq = new BabelQueue(redis(broker().url));
  try {
    const queue = crypto.randomUUID();
    const dlq = `${queue}.dlq`;
    const bodies = deadLetterBodies(LENGTH, queue);
    await publishBodies(bq, dlq, bodies);

    const { redriven, skipped } = await redrive(bq, dlq, {
      select: ({ data }) => data["shop"] === 0,
      async onProgress({ item, redriven }): Promise<void> {
        // The first message fails again as soon as it has been moved.
        if (item.redriven && redriven === 1) await publishBodies(bq, dlq, bodies.slice(0, 1));
      },
    });

    assert.deepEqual({ redriven, skipped }, { redriven: LENGTH / 2, skipped: LENGTH / 2 });
    assert.equal((await bq.size(dlq)).ready, LENGTH / 2 + 1);
  } finally {
    await bq.close();
  }
}, { ignore });
