/**
 * Killed workers, killed brokers and random failures lose no confirmed message. Contract: P20.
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
  "pulsar: waiting retries and delays outlive a killed broker",
  async (scenario) => {
    const [messages, delayMs] = [100, 20_000];
    const client = scenario.client({ maxAttempts: 3, concurrency: CONCURRENCY });
    const [failed, handled] = [new Set<unknown>(), new Set<unknown>()];
    client.handle(URN, ({ n }, { attempt }) => {
      if (attempt > 1 || Number(n) >= messages) return void handled.add(n);
      failed.add(n);
      throw new RetryAfterError(delayMs);
    });
    for (let n = 0; n < 2 * messages; n++) {
      await client.publish(URN, { n }, n < messages ? {} : { delayMs });
    }
    const run = client.run();
    await eventually(() => failed.size === messages);
    await broker().kill();
    await broker().restart();
    await eventually(() => handled.size === 2 * messages, { timeoutMs: 180_000 });
    await client.stop();
    await run;
  },
);

scenarioTest(
  fixture,
  "pulsar: ten thousand messages that fail at random: each is handled once, or has one record",
  async (scenario) => {
    const messages = 10_000;
    const client = scenario.client({ deadLetter: true, maxAttempts: 3, concurrency: 32 });
    const failures = new Map<number, number>();
    const handled = new Map<number, number>();
    let seed = 7;
    const random = (): number => (seed = (seed * 48_271) % 2_147_483_647) / 2_147_483_647;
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
    const records = (await scenario.deadRecords()).map((record) => JSON.parse(record));
    const dead = records.map(({ data }) => Number(data.n));
    const exhausted = [...failures].filter(([, count]) => count === 3).map(([serial]) => serial);
    assert.deepEqual(dead.sort((a, b) => a - b), exhausted.sort((a, b) => a - b));
    assert.ok(dead.length > 0, "none failed three times");
    for (const { attempts } of records) assert.equal(attempts, 3);
    assert.equal(handled.size + dead.length, messages);
    assert.deepEqual([...handled.values()].filter((times) => times > 1), []);
  },
);
