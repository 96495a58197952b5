/**
 * Tests the attempts that a worker runs itself, on Kafka without retry tiers
 * (`runtime/settle/settler.ts`). All messages are in one partition.
 *
 * At its longest, the default backoff is 1 s, and then 30 s, so the attempts run at 0 s, 1 s and 31 s.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { DeferError, memory, RetryAfterError } from "@bq/core";
import { memoryCompanion } from "@bq/core/companion";
import { drain } from "@bq/core/testing";
import { text } from "../../fixtures/bytes.ts";
import { advanceUntilSettled, LONGEST_WAITS, URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { KAFKA_WITHOUT_TIERS as KAFKA } from "../traits/brokers.ts";
import { type BrokerFixture, keyed, withBroker } from "../traits/fixture.ts";
import { SimulatedBroker } from "../traits/simulated_broker.ts";

function failFirstMessage(n: number): void {
  if (n === 0) throw new Error("connection refused");
}

function settlementsOf({ settled }: SimulatedBroker) {
  return settled.map(({ n, settlement: { kind }, atMs }) => ({ n, kind, atMs }));
}

test("a failing record runs three times in order, and then becomes a dead letter", () =>
  withBroker(KAFKA, { ...LONGEST_WAITS, concurrency: 2 }, async (fixture) => {
    const { broker, clock, seen, start, started, warnings } = fixture;
    broker.put(keyed("aa"));
    await start(failFirstMessage);
    await clock.advance(31_000);

    assert.deepEqual(started, [0, 0, 0, 1]);
    assert.deepEqual(settlementsOf(broker), [
      { n: 0, kind: "deadLetter", atMs: 31_000 },
      { n: 1, kind: "ack", atMs: 31_000 },
    ]);
    const { settlement } = broker.settled[0]!;
    assert.ok(settlement.kind === "deadLetter");
    assert.equal(JSON.parse(text(settlement.record)).dead_letter.attempts, 3);
    assert.deepEqual(seen.of("retried").map(({ delayMs }) => delayMs), [1_000, 30_000]);
    assert.deepEqual(warnings(), []);
  }));

test("a record of another partition runs while a retry waits", () =>
  withBroker(KAFKA, LONGEST_WAITS, async ({ broker, start, started }) => {
    broker.put(keyed("ab"));
    await start(failFirstMessage);
    assert.deepEqual(started, [0, 1]);
  }));

test("with a baseMs of 0, the attempts need no timer", () =>
  withBroker(KAFKA, { retry: { baseMs: 0 } }, async ({ broker, start, started }) => {
    broker.put(keyed("a"));
    await start(failFirstMessage);
    assert.deepEqual(started, [0, 0, 0]);
  }));

test("a RetryAfterError sets the wait, without a warning about tiers", () =>
  withBroker(KAFKA, LONGEST_WAITS, async ({ broker, clock, start, warnings }) => {
    broker.put(keyed("a"));
    await start(() => Promise.reject(new RetryAfterError(7_000)));
    await clock.advance(20_000);
    assert.deepEqual(settlementsOf(broker), [{ n: 0, kind: "deadLetter", atMs: 14_000 }]);
    assert.deepEqual(warnings(), []);
  }));

test("a deferral waits in place, and keeps the count of earlier attempts", () =>
  withBroker(KAFKA, LONGEST_WAITS, async ({ bq, broker, clock, start }) => {
    const runs: { attempt: number; atMs: number }[] = [];
    bq.handle(URN, (_, { attempt }) => {
      runs.push({ attempt, atMs: clock.elapsed() });
      if (runs.length === 1) throw new Error("connection refused");
      if (runs.length === 2) throw new DeferError(5_000);
    });
    broker.put(keyed("a"));
    await start();
    await clock.advance(6_000);
    assert.deepEqual(runs, [
      { attempt: 1, atMs: 0 },
      { attempt: 2, atMs: 1_000 },
      { attempt: 2, atMs: 6_000 },
    ]);
  }));

const INTERRUPTIONS: Record<string, (fixture: BrokerFixture) => unknown> = {
  "stop()": ({ bq }) => void bq.stop(),
  "pause()": ({ bq }) => bq.pause(),
  "a rebalance": ({ broker }) => broker.subscriptions[0]!.recall!(),
};

for (const [what, interrupt] of Object.entries(INTERRUPTIONS)) {
  test(`${what} immediately requeues a record that waits for its next attempt`, () =>
    withBroker(KAFKA, LONGEST_WAITS, async (fixture) => {
      const { broker, clock, start, warnings } = fixture;
      broker.put(keyed("a"));
      await start(failFirstMessage);
      await clock.advance(2_000);
      interrupt(fixture);
      await clock.advance(0);
      assert.deepEqual(settlementsOf(broker)[0], { n: 0, kind: "return", atMs: 2_000 });
      assert.deepEqual(warnings(), []);
    }));
}

test("a record that fails during a stop is requeued without a wait", () =>
  withBroker(KAFKA, LONGEST_WAITS, async ({ bq, broker, clock, start }) => {
    broker.put(keyed("a"));
    await start((n) => clock.sleep(100).then(() => failFirstMessage(n)));
    await advanceUntilSettled(bq.stop(), clock);
    assert.deepEqual(settlementsOf(broker), [{ n: 0, kind: "return", atMs: 100 }]);
  }));

test("consume() waits too, and finishes the attempts that it has begun", () =>
  withBroker(KAFKA, LONGEST_WAITS, async ({ bq, broker, clock }) => {
    bq.handle(URN, () => failFirstMessage(0));
    broker.put(keyed("a"));
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(settlementsOf(broker), [{ n: 0, kind: "deadLetter", atMs: 31_000 }]);
  }));

for (
  const { when, handlerMs } of [{ when: "before", handlerMs: 0 }, { when: "after", handlerMs: 100 }]
) {
  test(`consume() requeues a record that is deferred ${when} the topic is found empty`, () =>
    withBroker(KAFKA, { ...LONGEST_WAITS, concurrency: 2 }, async ({ bq, broker, clock }) => {
      bq.handle(URN, async () => {
        if (handlerMs > 0) await clock.sleep(handlerMs);
        throw new DeferError(5_000);
      });
      broker.put(keyed("a"));
      const { released } = await advanceUntilSettled(bq.consume({ waitMs: 50 }), clock);
      assert.equal(released, 1);
    }));
}

test("with a companion, the retry waits in a timer, and the partition goes on", () =>
  withBroker(KAFKA, { companion: memoryCompanion() }, async (fixture) => {
    const { bq, broker, clock, start, started } = fixture;
    broker.put(keyed("aa"));
    await start(failFirstMessage);
    await clock.advance(500);
    assert.deepEqual(started, [0, 1]);
    assert.equal((await bq.size()).delayed, 1);
  }));

test("with a companion, consume() does not wait before a retry", () =>
  withBroker(KAFKA, { companion: memoryCompanion() }, async ({ bq, broker, clock, seen }) => {
    bq.handle(URN, () => failFirstMessage(0));
    broker.put(keyed("a"));
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(seen.of("retried").map(({ delayMs }) => delayMs), [0]);
  }));

test("consume() stops at maxMessages although a deferred record blocks later ones", () =>
  withBroker(KAFKA, LONGEST_WAITS, async ({ bq, broker, clock }) => {
    bq.handle(URN, () => Promise.reject(new DeferError(5_000)));
    broker.put(keyed("aaa"));
    let hasReturned = false;
    void bq.consume({ maxMessages: 5 }).then(() => hasReturned = true);
    await clock.advance(60_000);
    assert.equal(hasReturned, true);
  }));

test("a deferral waits 1 s even if maxLocalDelayMs is 0", () =>
  withBroker(
    KAFKA,
    { retry: { maxLocalDelayMs: 0 } },
    async ({ broker, clock, start, started }) => {
      broker.put(keyed("a"));
      // The bound only keeps a busy loop from hanging the test.
      await start(() => started.length < 100 && Promise.reject(new DeferError(5_000)));
      await clock.advance(2_500);
      assert.equal(started.length, 3);
    },
  ));

test("two failing suspects behind a circuit breaker both become dead letters", () =>
  withBroker(KAFKA, { circuitBreaker: { window: 5 } }, async ({ broker, clock, seen, start }) => {
    broker.put(keyed("ab").map((message) => ({ ...message, crashes: 1 })));
    await start(() => failFirstMessage(0));
    await clock.advance(1_200_000);
    assert.equal(seen.of("deadLettered").length, 2);
  }));

test("drain() returns while a retry waits for a fake clock", () => {
  const transport = memory({ like: new SimulatedBroker(KAFKA) });
  return withClient({ transport, retry: { baseMs: 1_000 } }, async ({ bq }) => {
    await bq.handle(URN, () => failFirstMessage(0)).publish(URN, {});
    await assert.rejects(drain(bq, { untilEmpty: true }), { message: "connection refused" });
    assert.equal((await bq.size()).ready, 1);
  });
});
