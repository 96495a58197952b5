/**
 * Tests `transports/redis/layouts/` with two messages that have identical bytes, as when an outbox
 * publishes a row twice.
 *
 * The `legacy` layout keeps both messages. The `zset` layout stores reserved and delayed messages
 * in sorted sets, where identical messages merge into one.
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
/** The number by which the scenario identifies both messages. */
const SERIAL = 1;

/** Publishes the same bytes twice. */
async function publishTwice(
  scenario: Scenario,
  serial: number,
  delayMs: number = 0,
): Promise<void> {
  const envelope = EnvelopeCodec.make(URN, { n: serial }, { queue: scenario.queue });
  const body = bytes(EnvelopeCodec.encode(envelope));
  const client = scenario.client();
  for (let times = 0; times < 2; times++) {
    await client.publishRaw(scenario.queue, body, delayMs > 0 ? { delayMs } : {});
  }
  await client.close();
  scenario.expect(serial);
}

for (const layout of LAYOUTS) {
  const minRuns = layout === "legacy" ? 2 : 1;

  for (const order of ["first", "second"] as const) {
    test(
      `${layout}: identical messages are handled after both their workers are killed, starting with the ${order}`,
      async () => {
        await playOnRedis({ layout, port: redis().port, retryAfter: 2 }, async (scenario) => {
          await publishTwice(scenario, SERIAL);
          const plan = { concurrency: 1, hangFrom: 0 };
          const first = await scenario.worker(plan);
          await eventually(() => first.begun.size === 1);
          const second = await scenario.worker(plan);
          await eventually(() => second.begun.size === 1);

          await (order === "first" ? first : second).kill();
          const third = await scenario.worker({ concurrency: 1 });
          await (order === "first" ? second : first).kill();
          await eventually(() => scenario.doneTimes(SERIAL) >= minRuns);
          await scenario.drained();
          assert.equal((await third.stop()).code, 0);
          assert.deepEqual((await scenario.outcome()).lost, []);
        });
      },
      { ignore, timeoutMs: TIMEOUT_MS },
    );
  }

  test(
    `${layout}: acknowledging one of two identical messages removes no unhandled message`,
    async () => {
      await playOnRedis({ layout, port: redis().port, retryAfter: 2 }, async (scenario) => {
        await publishTwice(scenario, SERIAL);
        const hanging = await scenario.worker({ concurrency: 1, hangFrom: 0 });
        await eventually(() => hanging.begun.size === 1);
        const working = await scenario.worker({ concurrency: 1 });
        await eventually(() => scenario.doneTimes(SERIAL) >= 1);
        await hanging.kill();
        await scenario.drained();
        assert.equal((await working.stop()).code, 0);
        const runs = scenario.doneTimes(SERIAL);
        assert.ok(runs >= minRuns, `the handler finished ${runs} times`);
      });
    },
    { ignore, timeoutMs: TIMEOUT_MS },
  );
}

test("zset: two identical delayed messages merge into one, which is handled once", async () => {
  await playOnRedis({ layout: "zset", port: redis().port }, async (scenario) => {
    await publishTwice(scenario, SERIAL, 1_000);
    assert.equal(await scenario.size(), 1);
    const worker = await scenario.worker();
    await eventually(() => scenario.doneTimes(SERIAL) === 1);
    await scenario.drained();
    assert.equal((await worker.stop()).code, 0);
    assert.deepEqual(await scenario.outcome(), { lost: [], duplicates: [], dead: [] });
  });
}, { ignore, timeoutMs: TIMEOUT_MS });
