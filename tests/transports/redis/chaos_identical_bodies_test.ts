/**
 * Two messages with the same bytes, as an outbox that publishes twice makes them.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { EnvelopeCodec } from "@bq/core/codec";
import { bytes } from "../../fixtures/bytes.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { URN } from "../../fixtures/chaos/plan.ts";
import { LAYOUTS, playOnRedis, type Scenario } from "./scenario.ts";

const ignore = await absentRedis();
const redis = brokerOfFile(ignore, () => startRedis());
const TIMEOUT_MS = 120_000;

/** Publishes the same bytes twice. */
async function publishTwice(
  scenario: Scenario,
  serial: number,
  delayMs: number = 0,
): Promise<void> {
  const made = EnvelopeCodec.make(URN, { n: serial }, { queue: scenario.queue });
  const body = bytes(EnvelopeCodec.encode(made));
  const client = scenario.client();
  for (let times = 0; times < 2; times++) {
    await client.publishRaw(scenario.queue, body, delayMs > 0 ? { delayMs } : {});
  }
  await client.close();
  scenario.expect(serial);
}

for (const layout of LAYOUTS) {
  for (const order of ["first", "second"] as const) {
    test(
      `${layout}: equal bodies with two workers, the ${order} of them killed, are handled`,
      async () => {
        await playOnRedis({ layout, port: redis().port, retryAfter: 2 }, async (scenario) => {
          await publishTwice(scenario, 1);
          const plan = { concurrency: 1, hangFrom: 0 };
          const first = await scenario.worker(plan);
          await eventually(() => first.begun.size === 1);
          const second = await scenario.worker(plan);
          await eventually(() => second.begun.size === 1);
          await (order === "first" ? first : second).kill();
          const third = await scenario.worker({ concurrency: 1 });
          // Equal members of a sorted set are one message there; a list keeps both.
          await (order === "first" ? second : first).kill();
          await eventually(() => scenario.doneTimes(1) >= (layout === "legacy" ? 2 : 1));
          await scenario.drained();
          assert.equal((await third.stop()).code, 0);
          assert.deepEqual((await scenario.outcome()).lost, []);
        });
      },
      { ignore, timeoutMs: TIMEOUT_MS },
    );
  }

  test(`${layout}: the ack of one of two equal messages never takes an unhandled one`, async () => {
    await playOnRedis({ layout, port: redis().port, retryAfter: 2 }, async (scenario) => {
      await publishTwice(scenario, 1);
      const hanging = await scenario.worker({ concurrency: 1, hangFrom: 0 });
      await eventually(() => hanging.begun.size === 1);
      const working = await scenario.worker({ concurrency: 1 });
      await eventually(() => scenario.doneTimes(1) >= 1);
      await hanging.kill();
      await scenario.drained();
      assert.equal((await working.stop()).code, 0);
      assert.ok(scenario.doneTimes(1) >= (layout === "legacy" ? 2 : 1));
    });
  }, { ignore, timeoutMs: TIMEOUT_MS });
}

test("zset: equal bodies that are delayed are one message, handled once", async () => {
  await playOnRedis({ layout: "zset", port: redis().port }, async (scenario) => {
    await publishTwice(scenario, 1, 1_000);
    assert.equal(await scenario.size(), 1);
    const worker = await scenario.worker();
    await eventually(() => scenario.doneTimes(1) === 1);
    await scenario.drained();
    assert.equal((await worker.stop()).code, 0);
    assert.deepEqual(await scenario.outcome(), { lost: [], duplicates: [], dead: [] });
  });
}, { ignore, timeoutMs: TIMEOUT_MS });
