/**
 * Tests that the Kafka transport (`transports/kafka/`) loses no confirmed message when worker
 * processes are killed, handlers fail, or the broker goes down.
 *
 * A retry waits on a _tier_, a topic with a fixed delay, until the _re-injector_ moves it back to
 * its queue. A scenario's `outcome()` lists the lost, duplicated and dead-lettered messages.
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
/** With `commit: "each"`, a crash may interrupt one handler and one commit per partition. */
const MAX_REPEATS_WITH_COMMIT_EACH = 2 * PARTITIONS;
/** By default, a worker may run 1,000 records ahead of each partition's last commit. */
const MAX_UNCOMMITTED = 1_000 * PARTITIONS;

/** Skips its tests unless Bun and Node are installed. */
const multiPlatformFixture: ChaosFixture<KafkaScenario> = {
  ...fixture,
  ignore: ignore || platformPath("bun") === null || platformPath("node") === null,
};

scenarioTest(
  multiPlatformFixture,
  "nothing is lost when a Kafka worker is killed while its handlers run",
  async (scenario) => {
    await scenario.publish(0, 300);
    for (const platform of ["deno", "bun", "node"] as const) {
      const doneBefore = scenario.doneCount;
      const plan = {
        concurrency: PARTITIONS,
        handlerMs: 5,
        hangAfter: 80,
        commit: "each",
      } as const;
      const worker = await scenario.worker(plan, platform);
      await worker.killAfter(40);
      assert.ok(
        scenario.doneCount > doneBefore,
        `the worker on ${platform} left the done count at ${scenario.doneCount}`,
      );
    }

    const lastWorker = await scenario.worker({ concurrency: PARTITIONS });
    await scenario.drained();
    assert.equal((await lastWorker.stop()).code, 0);
    const { lost, duplicates, dead } = await scenario.outcome();
    assert.deepEqual({ lost, dead }, { lost: [], dead: [] });
    // Three workers were killed.
    assert.ok(
      duplicates.length <= 3 * MAX_REPEATS_WITH_COMMIT_EACH,
      `${duplicates.length} duplicates`,
    );
  },
);

scenarioTest(
  fixture,
  "kafka: two workers in one group each handle their own queue, and one continues if the other is killed",
  async (scenario) => {
    const otherQueue = `${scenario.queue}-other`;
    await scenario.prepare(otherQueue);
    const group = scenario.queue;
    const leader = await scenario.worker({ group });
    const follower = await scenario.worker({ queue: otherQueue, group }, "bun");
    await scenario.publish(0, 20);
    const client = scenario.client({ queue: otherQueue });
    const publish20ToOtherQueue = (from: number): Promise<unknown> =>
      client.publishMany(
        Array.from({ length: 20 }, (_, n) => ({ message: URN, data: { n: from + n } })),
      );
    await publish20ToOtherQueue(100);
    await eventually(() => leader.done.size === 20 && follower.done.size === 20);

    await leader.kill();
    await publish20ToOtherQueue(200);
    await eventually(() => follower.done.size === 40, { timeoutMs: 60_000 });
    assert.equal((await follower.stop()).code, 0);
  },
  { platform: "bun" },
);

inOrderTest(fixture);

scenarioTest(
  fixture,
  "nothing is lost when a Kafka worker is killed while handlers fail, with tiers",
  // Each worker runs a re-injector, which is killed with it.
  (scenario) => failAndKill(scenario, { concurrency: PARTITIONS, recordedTwice: MAX_UNCOMMITTED }),
);

scenarioTest(
  fixture,
  "nothing is lost when Kafka handlers fail for every seventh of 10,000 messages",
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
  inFlight: MAX_UNCOMMITTED,
});
