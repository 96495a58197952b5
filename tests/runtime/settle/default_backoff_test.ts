/**
 * Tests what happens to a failing message with neither `retry.baseMs` nor `deadLetter`
 * (`runtime/delivery/worker_defaults.ts`, `runtime/api/retry.ts`).
 *
 * The _default backoff_ is up to 1 s after the first attempt, and up to 30 s after each later one.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { type BabelQueueOptions, memory, RetryAfterError } from "@bq/core";
import { memoryCompanion } from "@bq/core/companion";
import { receiveMessages } from "@bq/core/webhook";
import { artemisPolicy } from "../../../transports/artemis/policy.ts";
import { pulsarPolicy } from "../../../transports/pulsar/policy.ts";
import {
  advanceUntilSettled,
  envelope,
  LONGEST_WAITS,
  URN,
  withClient,
} from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { ScriptedTransport } from "../scripted.ts";
import * as brokers from "../traits/brokers.ts";
import { keyed, ONE_KEY, withBroker } from "../traits/fixture.ts";
import type { Given, SimulatedBroker, Traits } from "../traits/simulated_broker.ts";

const { KAFKA, PULSAR, RABBITMQ, REDIS, SERVICE_BUS, SERVICE_BUS_SESSIONS, SQS } = brokers;
const ARTEMIS: Traits = { policy: artemisPolicy(), pushes: true };
const PULSAR_FAILOVER: Traits = {
  policy: pulsarPolicy({ subscriptionType: "Failover" }),
  subscription: { ordered: true, lookAhead: 100 },
};

function fail(): never {
  throw new Error("connection refused");
}

function failFirstMessage(n: number): void {
  if (n === 0) fail();
}

/** Returns a message that has failed `attempts` times already. */
function afterAttempts(attempts: number): Given {
  return { counting: { floor: attempts } };
}

/** Returns where each retry has waited, in the order of the messages. */
function retryWaits({ settled }: SimulatedBroker) {
  return settled.toSorted((a, b) => a.n - b.n).map(({ settlement, atMs }) => {
    assert.ok(settlement.kind === "retry", `the settlement was '${settlement.kind}'`);
    return { inWorkerMs: atMs, atBrokerMs: settlement.delayMs };
  });
}

for (const [name, traits] of Object.entries({ RABBITMQ, SQS, PULSAR })) {
  test(`${name}: the broker delays the first retry by 1 s, and each later one by 30 s`, () =>
    withBroker(traits, { ...LONGEST_WAITS, maxAttempts: 9 }, async ({ broker, clock, start }) => {
      broker.put([afterAttempts(0), afterAttempts(1), afterAttempts(2)]);
      await start(fail);
      await clock.advance(1_000);
      assert.deepEqual(retryWaits(broker).map(({ atBrokerMs }) => atBrokerMs), [
        1_000,
        30_000,
        30_000,
      ]);
    }));
}

const LOCAL_WAITS = [
  { name: "Redis", traits: REDIS, options: {} },
  { name: "Service Bus", traits: SERVICE_BUS, options: {} },
  { name: "Artemis", traits: ARTEMIS, options: {} },
  { name: "Artemis with a companion", traits: ARTEMIS, options: { companion: memoryCompanion() } },
];

for (const { name, traits, options } of LOCAL_WAITS) {
  test(`${name}: the default backoff is spent in the worker`, () =>
    withBroker(
      traits,
      { ...LONGEST_WAITS, ...options },
      async ({ broker, clock, start, warnings }) => {
        broker.put([afterAttempts(0), afterAttempts(1)]);
        await start(fail);
        await clock.advance(30_000);
        assert.deepEqual(retryWaits(broker), [
          { inWorkerMs: 1_000, atBrokerMs: 0 },
          { inWorkerMs: 30_000, atBrokerMs: 0 },
        ]);
        assert.deepEqual(warnings(), []);
      },
    ));
}

test("Artemis: a backoff that the user has set is spent at the broker", () =>
  withBroker(ARTEMIS, { retry: { baseMs: 1_000 } }, async ({ broker, start }) => {
    broker.put(1);
    await start(fail);
    assert.deepEqual(retryWaits(broker), [{ inWorkerMs: 0, atBrokerMs: 1_000 }]);
  }));

const SECOND_WAITS: readonly { retry: NonNullable<BabelQueueOptions["retry"]>; waitMs: number }[] =
  [
    { retry: { maxMs: 5_000 }, waitMs: 5_000 },
    { retry: { maxLocalDelayMs: 2_000 }, waitMs: 2_000 },
    { retry: { baseMs: 0 }, waitMs: 0 },
    { retry: { baseMs: 200 }, waitMs: 200 },
  ];

for (const { retry, waitMs } of SECOND_WAITS) {
  test(`with ${JSON.stringify(retry)}, the second retry waits ${waitMs} ms, without a warning`, () =>
    withBroker(REDIS, { retry }, async ({ broker, clock, start, warnings }) => {
      broker.put([afterAttempts(1)]);
      await start(fail);
      await clock.advance(30_000);
      assert.deepEqual(retryWaits(broker), [{ inWorkerMs: waitMs, atBrokerMs: 0 }]);
      assert.deepEqual(warnings(), []);
    }));
}

test("a message without a handler waits for the default backoff too", () =>
  withBroker(RABBITMQ, LONGEST_WAITS, async ({ bq, broker, start }) => {
    bq.handle("urn:babel:orders:refunded", () => {});
    broker.put([afterAttempts(1)]);
    await start();
    assert.deepEqual(retryWaits(broker), [{ inWorkerMs: 0, atBrokerMs: 30_000 }]);
  }));

test("Kafka: a tier replaces the default backoff, without a warning or a timer", () =>
  withBroker(KAFKA, { companion: memoryCompanion() }, async (fixture) => {
    const { broker, clock, seen, start, warnings } = fixture;
    broker.put([afterAttempts(1)]);
    await start(fail);
    await clock.advance(1_000);
    // The only tier has a delay of 5 s.
    assert.deepEqual(seen.of("retried").map(({ delayMs }) => delayMs), [5_000]);
    assert.deepEqual(warnings(), []);
  }));

test("consume() retries without a wait", () =>
  withBroker(RABBITMQ, {}, async ({ bq, broker, clock }) => {
    broker.put(1);
    await advanceUntilSettled(bq.handle(URN, fail).consume({ waitMs: 0 }), clock);
    assert.deepEqual(retryWaits(broker), [{ inWorkerMs: 0, atBrokerMs: 0 }]);
  }));

test("run() on memory() makes all three attempts without a wait, and keeps a dead letter", () =>
  withClient({}, async ({ bq, clock, seen }) => {
    await bq.handle(URN, fail).publish(URN, {});
    void bq.run();
    await clock.advance(0);
    assert.deepEqual(seen.of("failed").map(({ attempt }) => attempt), [1, 2, 3]);
    assert.equal((await bq.size("shop.dlq")).ready, 1);
  }));

const STOPS = [
  { what: "the first default wait without a warning", handler: fail, expected: [] },
  {
    what: "a delay that the handler asked for, and warns",
    handler: () => Promise.reject(new RetryAfterError(1_000)),
    expected: ["delayCut"],
  },
];

for (const { what, handler, expected } of STOPS) {
  test(`stop() cuts short ${what}`, () =>
    withBroker(REDIS, {}, async ({ bq, broker, clock, start, warnings }) => {
      broker.put(1);
      await start(handler);
      await advanceUntilSettled(bq.stop(), clock);
      assert.deepEqual(retryWaits(broker), [{ inWorkerMs: 0, atBrokerMs: 0 }]);
      assert.deepEqual(warnings(), expected);
    }));
}

test("a handler that fails during a stop is retried without a wait or a warning", () =>
  withBroker(REDIS, {}, async ({ bq, broker, clock, start, warnings }) => {
    broker.put(1);
    await start(() => clock.sleep(100).then(fail));
    await advanceUntilSettled(bq.stop(), clock);
    assert.deepEqual(retryWaits(broker), [{ inWorkerMs: 100, atBrokerMs: 0 }]);
    assert.deepEqual(warnings(), []);
  }));

test("messages that fail together get different default waits", () =>
  withBroker(SQS, { concurrency: 10 }, async ({ broker, start }) => {
    broker.put(10);
    await start(fail);
    const waitsMs = retryWaits(broker).map(({ atBrokerMs }) => atBrokerMs);
    assert.equal(new Set(waitsMs).size, 10);
    assert.ok(waitsMs.every((ms) => ms >= 500 && ms <= 1_000), `the waits were ${waitsMs}`);
  }));

/** Redis puts this requeue at the tail of the queue, and an `unstarted` one at the head. */
const PLAIN_REQUEUE = { kind: "return" };

for (
  const { name, traits, requeue } of [
    { name: "Redis", traits: REDIS, requeue: PLAIN_REQUEUE },
    { name: "Artemis", traits: ARTEMIS, requeue: PLAIN_REQUEUE },
    { name: "Service Bus", traits: SERVICE_BUS, requeue: { kind: "return", unstarted: true } },
    { name: "Pulsar's Failover", traits: PULSAR_FAILOVER, requeue: { kind: "leave" } },
  ]
) {
  test(`${name}: stop() requeues a message unchanged instead of skipping its default wait`, () =>
    withBroker(traits, LONGEST_WAITS, async ({ bq, broker, clock, seen, start, warnings }) => {
      await start(fail);
      await clock.advance(30_000);
      broker.put([afterAttempts(1)]);
      await clock.advance(3_000);
      await advanceUntilSettled(bq.stop(), clock);
      assert.deepEqual(broker.settled.map(({ settlement }) => settlement), [requeue]);
      assert.equal(seen.of("returned").length, 1);
      assert.deepEqual(warnings(), []);
    }));
}

// The worker has run for `ageMs` when the message arrives, and stops `waitedMs` into a wait of 30 s.
for (
  const { ageMs, waitedMs, retry = {}, kind } of [
    { ageMs: 20_000, waitedMs: 10_000, kind: "return" },
    { ageMs: 19_999, waitedMs: 10_000, kind: "retry" },
    { ageMs: 60_000, waitedMs: 28_999, kind: "return" },
    { ageMs: 60_000, waitedMs: 29_000, kind: "retry" },
    { ageMs: 60_000, waitedMs: 10_000, retry: { baseMs: 30_000 }, kind: "retry" },
  ]
) {
  test(`with ${JSON.stringify({ ageMs, waitedMs, retry })}, stop() settles with '${kind}'`, () =>
    withBroker(REDIS, { ...LONGEST_WAITS, retry }, async ({ bq, broker, clock, start }) => {
      await start(fail);
      await clock.advance(ageMs);
      broker.put([afterAttempts(1)]);
      await clock.advance(waitedMs);
      await advanceUntilSettled(bq.stop(), clock);
      assert.deepEqual(broker.settled.map(({ settlement }) => settlement.kind), [kind]);
    }));
}

test("a second attempt that fails during a stop is requeued unchanged", () =>
  withBroker(REDIS, {}, async ({ bq, broker, clock, start }) => {
    await start(() => clock.sleep(100).then(fail));
    await clock.advance(30_000);
    broker.put([afterAttempts(1)]);
    await clock.advance(0);
    await advanceUntilSettled(bq.stop(), clock);
    assert.deepEqual(broker.settled.map(({ settlement }) => settlement), [PLAIN_REQUEUE]);
  }));

const KEY_WAITS = [
  { name: "Redis with perKey", traits: REDIS, options: { concurrency: ONE_KEY }, isFreed: true },
  { name: "Pulsar's Failover", traits: PULSAR_FAILOVER, options: {}, isFreed: true },
  { name: "a Service Bus session", traits: SERVICE_BUS_SESSIONS, options: {}, isFreed: false },
  {
    name: "Redis with perKey and baseMs",
    traits: REDIS,
    options: { concurrency: ONE_KEY, retry: { baseMs: 1_000 } },
    isFreed: false,
  },
];

for (const { name, traits, options, isFreed } of KEY_WAITS) {
  test(`${name}: a retry that waits in the worker ${isFreed ? "frees" : "holds"} its key`, () =>
    withBroker(traits, { ...LONGEST_WAITS, concurrency: 2, ...options }, async (fixture) => {
      const { broker, clock, start, started } = fixture;
      broker.put(traits === REDIS ? 2 : keyed("aa"));
      await start(failFirstMessage);
      await clock.advance(999);
      assert.deepEqual(started, isFreed ? [0, 1] : [0]);
    }));
}

test("a retry that has freed its key is not reported as a stall", () =>
  withBroker(REDIS, { concurrency: ONE_KEY, stallAfterMs: 5_000 }, async (fixture) => {
    const { broker, clock, seen, start } = fixture;
    broker.put([afterAttempts(1)]);
    await start(failFirstMessage);
    for (let second = 0; second < 20; second++) {
      broker.put(2);
      await clock.advance(1_000);
    }
    assert.deepEqual(seen.of("stalled"), []);
  }));

const LAST_ATTEMPTS = [
  { name: "Redis", traits: REDIS, options: {}, kind: "deadLetter" },
  { name: "Redis", traits: REDIS, options: { deadLetter: false }, kind: "ack" },
  { name: "Service Bus", traits: SERVICE_BUS, options: {}, kind: "deadLetterNatively" },
  { name: "Service Bus", traits: SERVICE_BUS, options: { deadLetter: true }, kind: "deadLetter" },
];

for (const { name, traits, options, kind } of LAST_ATTEMPTS) {
  test(`${name} with ${JSON.stringify(options)}: the last failure is settled as '${kind}'`, () =>
    withBroker(traits, options, async ({ broker, start }) => {
      broker.put([afterAttempts(2)]);
      await start(fail);
      assert.deepEqual(broker.settled.map(({ settlement }) => settlement.kind), [kind]);
    }));
}

/** On their last attempt: a message whose handler fails, one without a handler, and poison. */
const PUSHED = [envelope({}), envelope({ job: '"urn:babel:orders:refunded"' }), "not JSON"]
  .map((body) => ({ body, attempt: 3 }));

test("a pushed message's result asks its sender to wait for the default backoff", () =>
  withClient(LONGEST_WAITS, async ({ bq }) => {
    const messages = [1, 2].map((attempt) => ({ body: envelope({}), attempt }));
    assert.deepEqual(await receiveMessages(bq.handle(URN, fail), messages), [
      { status: "retry", delayMs: 1_000 },
      { status: "retry", delayMs: 30_000 },
    ]);
  }));

const PUSHED_OPTIONS: readonly BabelQueueOptions[] = [
  {},
  { deadLetter: true },
  { deadLetter: "failed" },
  { onUnknownUrn: "dead_letter" },
];

for (const options of PUSHED_OPTIONS) {
  test(`on memory() with ${JSON.stringify(options)}, the sender keeps a failed pushed message`, () =>
    withClient(options, async ({ bq }) => {
      const results = await receiveMessages(bq.handle(URN, fail), PUSHED);
      assert.deepEqual(results.map(({ status }) => status), Array(3).fill("rejected"));
    }));
}

for (
  const { options, status } of [
    { options: {}, status: "rejected" },
    { options: { deadLetter: true }, status: "deadLettered" },
  ]
) {
  test(`on memory({ like }) with ${JSON.stringify(options)}, a failed pushed message is ${status}`, () =>
    withClient(
      { ...options, transport: memory({ like: new ScriptedTransport() }) },
      async ({ bq }) => {
        const results = await receiveMessages(bq.handle(URN, fail), PUSHED);
        assert.deepEqual(results.map((result) => result.status), Array(3).fill(status));
      },
    ));
}
