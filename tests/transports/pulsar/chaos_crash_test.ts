/**
 * Tests that `transports/pulsar/` loses no confirmed message when workers or the broker are killed,
 * or when handlers fail at random. Contract: P20.
 *
 * @module
 * @level long
 * @slow
 */

import assert from "node:assert/strict";
import { RetryAfterError } from "@bq/core";
import { absentPulsar, brokerOfFile, startPulsar } from "../../fixtures/brokers/mod.ts";
import { brokerCrashTests, standardFaultsOf } from "../../fixtures/chaos/broker_crash_suite.ts";
import { scenarioTest } from "../../fixtures/chaos/fixture.ts";
import { URN } from "../../fixtures/chaos/plan.ts";
import { eventually } from "../../fixtures/harness.ts";
import { pulsarFixture } from "./scenario.ts";
import { workerCrashTests } from "../../fixtures/chaos/worker_crash_suite.ts";

const ignore = await absentPulsar({ own: true });
const broker = brokerOfFile(ignore, () => startPulsar({ own: true }));
const fixture = pulsarFixture(ignore, broker);
const CONCURRENCY = 8;
/** The broker stores acknowledgements lazily, so a kill can undo those of its last second. */
const LATE_ACKNOWLEDGEMENTS = 400;

workerCrashTests(fixture, "nothing is lost when a Pulsar worker is killed");

brokerCrashTests(fixture, {
  blows: standardFaultsOf(fixture, { frozen: "frozen for a while" }),
  concurrency: CONCURRENCY,
  inFlight: 3 * CONCURRENCY + LATE_ACKNOWLEDGEMENTS,
});

scenarioTest(
  fixture,
  "pulsar: pending retries and delayed messages are handled after the broker is killed and restarted",
  async (scenario) => {
    // The first 100 messages fail once and wait for a retry. The next 100 are delayed.
    const countPerKind = 100;
    const delayMs = 20_000;
    const client = scenario.client({ maxAttempts: 3, concurrency: CONCURRENCY });
    const failed = new Set<unknown>();
    const handled = new Set<unknown>();
    client.handle(URN, ({ n }, { attempt }) => {
      if (attempt > 1 || Number(n) >= countPerKind) {
        handled.add(n);
        return;
      }
      failed.add(n);
      throw new RetryAfterError(delayMs);
    });
    for (let n = 0; n < 2 * countPerKind; n++) {
      await client.publish(URN, { n }, n < countPerKind ? {} : { delayMs });
    }
    const run = client.run();
    await eventually(() => assert.equal(failed.size, countPerKind));

    await broker().kill();
    await broker().restart();
    await eventually(() => assert.equal(handled.size, 2 * countPerKind), { timeoutMs: 180_000 });
    await client.stop();
    await run;
  },
);

scenarioTest(
  fixture,
  "pulsar: each of 10,000 messages that fail at random either succeeds once or is dead-lettered once",
  async (scenario) => {
    const messages = 10_000;
    const client = scenario.client({ maxAttempts: 3, retry: { baseMs: 0 }, concurrency: 32 });
    const failures = new Map<number, number>();
    const handled = new Map<number, number>();
    // A seeded generator of numbers between 0 and 1.
    let seed = 7;
    const random = (): number => {
      seed = (seed * 48_271) % 2_147_483_647;
      return seed / 2_147_483_647;
    };
    client.handle(URN, ({ n }, { attempt }) => {
      const serial = Number(n);
      if (random() < 0.2) {
        failures.set(serial, (failures.get(serial) ?? 0) + 1);
        assert.equal(failures.get(serial), attempt);
        throw new Error("fails at random");
      }
      handled.set(serial, (handled.get(serial) ?? 0) + 1);
    });

    await scenario.publish(0, messages);
    const run = client.run();
    await scenario.drained(200_000);
    await client.stop();
    await run;

    // The dead letters are exactly the messages that failed all three attempts.
    const records = (await scenario.deadRecords()).map((record) => JSON.parse(record));
    const dead = records.map(({ data }) => Number(data.n));
    const exhausted = [...failures].filter(([, count]) => count === 3).map(([serial]) => serial);
    assert.deepEqual(dead.sort((a, b) => a - b), exhausted.sort((a, b) => a - b));
    assert.ok(dead.length > 0, "no message failed three times");
    for (const { attempts, data } of records) {
      assert.equal(attempts, 3, `message ${data.n} was dead-lettered after ${attempts} attempts`);
    }
    assert.equal(handled.size + dead.length, messages);
    const duplicates = [...handled].filter(([, times]) => times > 1);
    assert.deepEqual(duplicates, []);
  },
);
