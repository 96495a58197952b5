/**
 * Workers that are killed and brokers that go away: nothing confirmed is lost.
 *
 * @module
 * @level long
 * @slow
 */

import assert from "node:assert/strict";
import { absentKafka, brokerOfFile, startKafka } from "../../fixtures/brokers/mod.ts";
import { eventually, platformPath } from "../../fixtures/harness.ts";
import { brokerCrashTests, standardFaultsOf } from "../../fixtures/chaos/broker_crash_suite.ts";
import { kafkaFixture, type KafkaScenario, PARTITIONS } from "./scenario.ts";
import { URN } from "../../fixtures/chaos/plan.ts";
import { type ChaosFixture, scenarioTest } from "../../fixtures/chaos/fixture.ts";
import { failAndKill, inOrderTest } from "../../fixtures/chaos/worker_crash_suite.ts";

const ignore = await absentKafka({ own: true });
const fixture = kafkaFixture(ignore, brokerOfFile(ignore, () => startKafka({ own: true })));
/** With `commit: "each"`, one record of each partition is at work; their commits may be on their way as well. */
const IN_FLIGHT = 2 * PARTITIONS;
/** By default a crash repeats what is not committed, however slow the commits are. */
const UNCOMMITTED = 1_000 * PARTITIONS;

/** For tests with workers on other platforms than Deno. */
const wide: ChaosFixture<KafkaScenario> = {
  ...fixture,
  ignore: ignore || platformPath("bun") === null || platformPath("node22") === null,
};

scenarioTest(
  wide,
  "nothing is lost when a Kafka worker is killed in its handlers",
  async (scenario) => {
    await scenario.publish(0, 300);
    for (const platform of ["deno", "bun", "node22"] as const) {
      const count = scenario.doneCount;
      const plan = {
        concurrency: PARTITIONS,
        handlerMs: 5,
        hangAfter: 80,
        commit: "each",
      } as const;
      const worker = await scenario.worker(plan, platform);
      await worker.killAfter(40);
      assert.ok(scenario.doneCount > count);
    }
    const last = await scenario.worker({ concurrency: PARTITIONS });
    await scenario.drained();
    assert.equal((await last.stop()).code, 0);
    const { lost, duplicates, dead } = await scenario.outcome();
    assert.deepEqual({ lost, dead }, { lost: [], dead: [] });
    assert.ok(duplicates.length <= 3 * IN_FLIGHT, `${duplicates.length} duplicates`);
  },
);

scenarioTest(
  fixture,
  "kafka: processes with different queues share a group, whichever of them is killed",
  async (scenario) => {
    const other = `${scenario.queue}-other`;
    await scenario.prepare(other);
    const group = scenario.queue;
    const leader = await scenario.worker({ group });
    const second = await scenario.worker({ queue: other, group }, "bun");
    await scenario.publish(0, 20);
    const client = scenario.client({ queue: other });
    const publish = (from: number): Promise<unknown> =>
      client.publishMany(
        Array.from({ length: 20 }, (_, n) => ({ message: URN, data: { n: from + n } })),
      );
    await publish(100);
    await eventually(() => leader.done.size === 20 && second.done.size === 20);
    await leader.kill();
    await publish(200);
    await eventually(() => second.done.size === 40, { timeoutMs: 60_000 });
    assert.equal((await second.stop()).code, 0);
  },
  { platform: "bun" },
);

inOrderTest(fixture);

scenarioTest(
  fixture,
  "nothing is lost when a Kafka worker is killed while handlers fail, with tiers",
  // A re-injector is killed with each worker.
  (scenario) => failAndKill(scenario, { concurrency: PARTITIONS, recordedTwice: UNCOMMITTED }),
);

scenarioTest(
  fixture,
  "nothing is lost when Kafka handlers fail, 10,000 messages",
  async (scenario) => {
    const plan = { concurrency: PARTITIONS, failEvery: 7, maxAttempts: 2 };
    await scenario.publish(0, 10_000);
    const workers = [await scenario.worker(plan), await scenario.worker(plan, "bun")];
    await scenario.drained(200_000);
    for (const worker of workers) assert.equal((await worker.stop()).code, 0);
    const { lost, dead } = await scenario.outcome();
    assert.deepEqual(lost, []);
    assert.equal(new Set(dead).size, Math.ceil(10_000 / 7));
  },
  { platform: "bun" },
);

brokerCrashTests(fixture, {
  blows: standardFaultsOf(fixture, { frozen: "frozen beyond the session" }),
  concurrency: PARTITIONS,
  inFlight: UNCOMMITTED,
});
