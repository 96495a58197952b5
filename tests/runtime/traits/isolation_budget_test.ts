/**
 * Crash isolation takes at most half of a busy worker's time, and halts no worker that runs long jobs.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { RateLimitError } from "../../../mod.ts";
import { test } from "../../fixtures/harness.ts";
import { KAFKA_BY_KEY, PULSAR, RABBITMQ, REDIS } from "./brokers.ts";
import { type BrokerFixture, withBroker } from "./fixture.ts";

const MINUTE = 60_000;
const suspects = (count: number, crashes = 1) => Array(count).fill({ crashes });

for (const [name, traits] of Object.entries({ REDIS, RABBITMQ, PULSAR, KAFKA_BY_KEY })) {
  test(`${name}: 200 suspects run in groups, and leave half of the time to the messages behind them`, () =>
    withBroker(traits, { concurrency: 5 }, async ({ broker, clock, start, started }) => {
      broker.put(suspects(200));
      broker.put(1_000);
      const [running, beside] = [new Set<number>(), [] as number[]];
      await start(async (n) => {
        beside.push(...[...running].filter((other) => other < 200 !== n < 200));
        running.add(n);
        await clock.sleep(200);
        running.delete(n);
      });
      await clock.advance(30_000);
      // Five handlers have room for 750 in that time.
      const healthy = started.filter((n) => n >= 200).length;
      assert.ok(healthy >= 375, `${healthy} healthy messages`);
      // Without any suspect, the 1,200 would take 48 s.
      await clock.advance(30_000);
      assert.deepEqual({ runs: started.length, beside }, { runs: 1_200, beside: [] });
    }));
}

test("after a suspect, the worker has its whole window again", () =>
  withBroker(REDIS, { concurrency: 50 }, async ({ bq, broker, clock, start }) => {
    broker.put(suspects(1));
    await start(() => clock.sleep(5_000));
    await clock.advance(7_000);
    assert.equal(bq.health().queues[0]!.window, 50);
  }));

/** Message 0 runs for ten minutes. The given messages follow, and then a quick one each second. */
async function besideLongJob({ broker, clock, start, started }: BrokerFixture, given: object[]) {
  broker.put(1);
  await start((n) => clock.sleep(n === 0 ? 10 * MINUTE : 10));
  broker.put(given);
  return async (seconds: number) => {
    const quick = () => started.filter((n) => n > given.length).length;
    const before = quick();
    for (let second = 0; second < seconds; second++) {
      broker.put(1);
      await clock.advance(1_000);
    }
    return quick() - before;
  };
}

const PATIENT = { concurrency: 5, handlerTimeoutMs: 60 * MINUTE };

test("beside a long job, quick messages go on, and the suspect's wait is reported and bounded", () =>
  withBroker(REDIS, PATIENT, async (fixture) => {
    const { broker, seen } = fixture;
    const quickIn = await besideLongJob(fixture, suspects(1));
    assert.equal(await quickIn(100), 100);
    const stalls = seen.of("stalled").map(({ reason }) => reason);
    assert.deepEqual(
      { alone: broker.alone, requeued: broker.requeued, stalls },
      { alone: [], requeued: [], stalls: ["suspect"] },
    );
    assert.equal(await quickIn(220), 220);
    assert.deepEqual(broker.alone, [1]);
    assert.equal(seen.of("stallEnded").length, 1);
  }));

for (const maxAttempts of [1, 2]) {
  test(`with maxAttempts ${maxAttempts}, the suspects of two evictions do not halt a worker beside a long job`, () =>
    withBroker(REDIS, { ...PATIENT, maxAttempts, deadLetter: true }, async (fixture) => {
      const quickIn = await besideLongJob(fixture, suspects(1));
      assert.deepEqual(
        { quick: await quickIn(400), alone: fixture.broker.alone },
        { quick: 400, alone: [1] },
      );
    }));
}

test("a suspect that one more crash would convict never runs beside a long job", () =>
  withBroker(REDIS, PATIENT, async (fixture) => {
    await besideLongJob(fixture, suspects(1, 2));
    await fixture.clock.advance(9 * MINUTE);
    assert.deepEqual(fixture.started, [0]);
    await fixture.clock.advance(2 * MINUTE);
    assert.deepEqual(fixture.broker.alone, [1]);
  }));

for (const [traits, requeued] of [[REDIS, [2, 3]], [PULSAR, []], [KAFKA_BY_KEY, []]] as const) {
  test(`${traits.policy.broker}: a busy worker offers further suspects to others where they can get them`, () =>
    withBroker(traits, PATIENT, async (fixture) => {
      await besideLongJob(fixture, suspects(3));
      await fixture.clock.advance(5_000);
      assert.deepEqual(fixture.broker.requeued, requeued);
    }));
}

for (const [crashes, runs] of [[1, [0, 1]], [2, [0]]] as const) {
  test(`a suspect that is a long job has the worker to itself only at its last chance: ${crashes} crashes`, () =>
    withBroker(REDIS, PATIENT, async ({ broker, clock, start, started }) => {
      await clock.advance(5_000);
      broker.put([{ crashes }, {}]);
      await start((n) => clock.sleep(n === 0 ? 10 * MINUTE : 10));
      await clock.advance(29_000);
      assert.deepEqual(started, [0]);
      await clock.advance(2_000);
      assert.deepEqual(started, runs);
    }));
}

test("a suspect gets its turn among handlers of five seconds that always overlap", () =>
  withBroker(REDIS, { concurrency: 5 }, async ({ broker, clock, start }) => {
    broker.put(5);
    broker.put(suspects(1));
    broker.put(200);
    await start((n) => clock.sleep(n < 5 ? 1_000 * (n + 1) : 5_000));
    await clock.advance(2 * MINUTE);
    assert.deepEqual(broker.alone, [5]);
  }));

test("a turn that has waited long for a slot ends with its suspect, although a long job still runs", () =>
  withBroker(REDIS, { ...PATIENT, concurrency: 2 }, async (fixture) => {
    const { broker, clock, start, started } = fixture;
    broker.put(1);
    await start((n) => clock.sleep(n === 0 ? 50 * MINUTE : n === 2 ? 15 * MINUTE : 10));
    broker.put([...suspects(1), {}, {}]);
    await clock.advance(15 * MINUTE + 10_000);
    assert.deepEqual({ alone: broker.alone, started }, { alone: [1], started: [0, 2, 1, 3] });
  }));

test("the wait for a 429 does not lengthen the turn that follows it", () =>
  withBroker(REDIS, { concurrency: 5 }, async ({ broker, clock, start, started }) => {
    broker.put([{}, ...suspects(400)]);
    broker.put(1_000);
    await start(async () => {
      await clock.sleep(200);
      if (started.length === 1) throw new RateLimitError(MINUTE);
    });
    await clock.advance(MINUTE + 1_000);
    assert.ok(started.some((n) => n > 400), `only suspects have run: ${started}`);
  }));
