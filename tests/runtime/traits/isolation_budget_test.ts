/**
 * Tests that crash isolation takes at most half of a busy worker's time, and does not halt a worker
 * that runs long jobs (`runtime/isolation/isolation.ts`).
 *
 * A _suspect_ is a message that may have crashed a worker. Suspects run apart from healthy
 * messages, during an _isolation turn_. On its _last try_, one more crash would dead-letter a
 * suspect. A _long job_ is a handler that has run for 30 s. `broker.alone` lists the suspects that
 * the worker announced with `runsAlone`.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { RateLimitError } from "../../../mod.ts";
import { test } from "../../fixtures/harness.ts";
import { KAFKA_BY_KEY, PULSAR, RABBITMQ, REDIS } from "./brokers.ts";
import { type BrokerFixture, withBroker } from "./fixture.ts";
import type { Given } from "./simulated_broker.ts";

const MINUTE = 60_000;
const SUSPECT = { crashes: 1 };
/** With the default `maxAttempts`, a message is dead-lettered when `crashes` reaches 3. */
const SUSPECT_ON_LAST_TRY = { crashes: 2 };
const HEALTHY = {};
const suspects = (count: number): Given[] => Array(count).fill(SUSPECT);

for (const [name, traits] of Object.entries({ REDIS, RABBITMQ, PULSAR, KAFKA_BY_KEY })) {
  test(`${name}: 200 suspects run in groups apart from healthy messages, and leave them half of the time`, () =>
    withBroker(traits, { concurrency: 5 }, async ({ broker, clock, start, started }) => {
      broker.put(suspects(200));
      broker.put(1_000);
      const isSuspect = (n: number) => n < 200;
      const running = new Set<number>();
      // Suspects that were running when a healthy message started, and vice versa.
      const overlaps: number[] = [];
      let mostSuspectsRunning = 0;
      await start(async (n) => {
        overlaps.push(...[...running].filter((other) => isSuspect(other) !== isSuspect(n)));
        running.add(n);
        if (isSuspect(n)) mostSuspectsRunning = Math.max(mostSuspectsRunning, running.size);
        await clock.sleep(200);
        running.delete(n);
      });
      await clock.advance(30_000);
      // In 30 s, five slots can run 750 messages of 200 ms.
      const healthy = started.filter((n) => n >= 200).length;
      assert.ok(healthy >= 750 / 2, `only ${healthy} healthy messages started`);

      // Without isolation, the 1,200 messages would take 48 s. The budget is 60 s.
      await clock.advance(30_000);
      assert.equal(started.length, 1_200);
      assert.deepEqual(overlaps, []);
      // The groups grow until they fill all five slots.
      assert.equal(mostSuspectsRunning, 5);
    }));
}

test("after a suspect has run, the worker's window returns to its full concurrency", () =>
  withBroker(REDIS, { concurrency: 50 }, async ({ bq, broker, clock, start }) => {
    broker.put([SUSPECT]);
    await start(() => clock.sleep(5_000));
    await clock.advance(7_000);
    assert.equal(bq.health().queues[0]!.window, 50);
  }));

/** Starts message 0, which runs for ten minutes. Every later message takes 10 ms. */
async function startLongJob({ broker, clock, start }: BrokerFixture): Promise<void> {
  broker.put(1);
  await start((n) => clock.sleep(n === 0 ? 10 * MINUTE : 10));
}

/** Puts one quick message per second, and returns how many quick messages started meanwhile. */
async function feedQuickMessages({ broker, clock, started }: BrokerFixture, seconds: number) {
  // Message 0 is the long job, and message 1 is the suspect.
  const countQuick = () => started.filter((n) => n > 1).length;
  const before = countQuick();
  for (let second = 0; second < seconds; second++) {
    broker.put(1);
    await clock.advance(1_000);
  }
  return countQuick() - before;
}

const ALLOWS_LONG_JOBS = { concurrency: 5, handlerTimeoutMs: 60 * MINUTE };

test("while a suspect waits for a long job, quick messages run, and the wait is reported and bounded", () =>
  withBroker(REDIS, ALLOWS_LONG_JOBS, async (fixture) => {
    const { broker, seen } = fixture;
    await startLongJob(fixture);
    broker.put([SUSPECT]);
    assert.equal(await feedQuickMessages(fixture, 100), 100);
    const stalls = seen.of("stalled").map(({ reason }) => reason);
    assert.deepEqual(
      { alone: broker.alone, requeued: broker.requeued, stalls },
      { alone: [], requeued: [], stalls: ["suspect"] },
    );

    // The suspect waits at most 300 s for the long job.
    assert.equal(await feedQuickMessages(fixture, 220), 220);
    assert.deepEqual(broker.alone, [1]);
    assert.equal(seen.of("stallEnded").length, 1);
  }));

for (const maxAttempts of [1, 2]) {
  test(`with maxAttempts ${maxAttempts}, a new suspect does not halt a worker that runs a long job`, () =>
    withBroker(REDIS, { ...ALLOWS_LONG_JOBS, maxAttempts, deadLetter: true }, async (fixture) => {
      await startLongJob(fixture);
      fixture.broker.put([SUSPECT]);
      assert.equal(await feedQuickMessages(fixture, 400), 400);
      assert.deepEqual(fixture.broker.alone, [1]);
    }));
}

test("a suspect on its last try waits until a long job has finished", () =>
  withBroker(REDIS, ALLOWS_LONG_JOBS, async (fixture) => {
    await startLongJob(fixture);
    fixture.broker.put([SUSPECT_ON_LAST_TRY]);
    await fixture.clock.advance(9 * MINUTE);
    assert.deepEqual(fixture.started, [0]);
    await fixture.clock.advance(2 * MINUTE);
    assert.deepEqual(fixture.broker.alone, [1]);
  }));

// A requeue helps only if other workers can receive the message while a handler still runs here.
const HANDOVERS = [
  { traits: REDIS, outcome: "keeps one suspect and requeues the others", requeued: [2, 3] },
  { traits: PULSAR, outcome: "keeps all its suspects", requeued: [] },
  { traits: KAFKA_BY_KEY, outcome: "keeps all its suspects", requeued: [] },
];

for (const { traits, outcome, requeued } of HANDOVERS) {
  test(`${traits.policy.broker}: a busy worker ${outcome}`, () =>
    withBroker(traits, ALLOWS_LONG_JOBS, async (fixture) => {
      await startLongJob(fixture);
      fixture.broker.put(suspects(3));
      await fixture.clock.advance(5_000);
      assert.deepEqual(fixture.broker.requeued, requeued);
    }));
}

const LONG_RUNNING_SUSPECTS = [
  { outcome: "lets other messages start after 30 s", suspect: SUSPECT, expected: [0, 1] },
  {
    outcome: "still runs alone after 30 s on its last try",
    suspect: SUSPECT_ON_LAST_TRY,
    expected: [0],
  },
];

for (const { outcome, suspect, expected } of LONG_RUNNING_SUSPECTS) {
  test(`a long-running suspect ${outcome}`, () =>
    withBroker(REDIS, ALLOWS_LONG_JOBS, async ({ broker, clock, start, started }) => {
      // No last try starts in the client's first five seconds.
      await clock.advance(5_000);
      broker.put([suspect, HEALTHY]);
      await start((n) => clock.sleep(n === 0 ? 10 * MINUTE : 10));
      await clock.advance(29_000);
      assert.deepEqual(started, [0]);
      await clock.advance(2_000);
      assert.deepEqual(started, expected);
    }));
}

test("a suspect gets an isolation turn even if five-second handlers always overlap", () =>
  withBroker(REDIS, { concurrency: 5 }, async ({ broker, clock, start }) => {
    broker.put(5);
    broker.put([SUSPECT]);
    broker.put(200);
    // The first five handlers finish a second apart, so the slots are never all free together.
    await start((n) => clock.sleep(n < 5 ? 1_000 * (n + 1) : 5_000));
    await clock.advance(2 * MINUTE);
    assert.deepEqual(broker.alone, [5]);
  }));

test("an isolation turn that waited long for a slot finishes with its suspect, although a long job still runs", () =>
  withBroker(REDIS, { ...ALLOWS_LONG_JOBS, concurrency: 2 }, async (fixture) => {
    const { broker, clock, start, started } = fixture;
    broker.put(1);
    // Messages 0 and 2 fill both slots, so the suspect (1) gets a slot only after 15 minutes.
    const durationsMs: Record<number, number> = { 0: 50 * MINUTE, 2: 15 * MINUTE };
    await start((n) => clock.sleep(durationsMs[n] ?? 10));
    broker.put([SUSPECT, HEALTHY, HEALTHY]);
    await clock.advance(15 * MINUTE + 10_000);
    assert.deepEqual({ alone: broker.alone, started }, { alone: [1], started: [0, 2, 1, 3] });
  }));

test("a pause for a RateLimitError does not lengthen the next isolation turn", () =>
  withBroker(REDIS, { concurrency: 5 }, async ({ broker, clock, start, started }) => {
    broker.put([HEALTHY, ...suspects(400)]);
    broker.put(1_000);
    await start(async () => {
      await clock.sleep(200);
      if (started.length === 1) throw new RateLimitError(MINUTE);
    });
    await clock.advance(MINUTE + 1_000);
    // Messages 1 to 400 are the suspects.
    assert.ok(started.some((n) => n > 400), `only suspects have run: ${started}`);
  }));
