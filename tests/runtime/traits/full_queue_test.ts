/**
 * Tests retries on a full queue (`runtime/settle/full_queue.ts`).
 *
 * To retry a message, a worker normally publishes a _copy_ and acknowledges the original. If the
 * queue is too full for the copy, the worker keeps the message and runs the next attempt itself.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { type BabelQueueOptions, DeferError } from "@bq/core";
import { markFull, type Settlement, SettleWriteError } from "@bq/core/transport";
import { artemisPolicy } from "../../../transports/artemis/policy.ts";
import { pulsarPolicy } from "../../../transports/pulsar/policy.ts";
import { URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { PULSAR, RABBITMQ, REDIS_ZSET } from "./brokers.ts";
import { keyed, withBroker } from "./fixture.ts";
import type { SimulatedBroker, Traits } from "./simulated_broker.ts";

const ARTEMIS: Traits = { policy: artemisPolicy(), pushes: true };
const FAILOVER: Traits = { ...PULSAR, policy: pulsarPolicy({ subscriptionType: "Failover" }) };

/** Returns traits that refuse every copy while `isFull` returns true. */
function fullQueue(traits: Traits, isFull: () => boolean = () => true): Traits {
  const refusal = ({ kind }: Settlement): Error | undefined =>
    isFull() && (kind === "retry" || kind === "release")
      ? new SettleWriteError("Cannot write", { cause: markFull(new Error("no room")) })
      : undefined;
  return { ...traits, refusal };
}

function retryEvery(baseMs: number, maxAttempts: number = 3): BabelQueueOptions {
  return { maxAttempts, retry: { baseMs, multiplier: 1, maxMs: 0, jitter: "none" } };
}

function fail(): never {
  throw new Error("no");
}

function settledKinds({ settled }: SimulatedBroker): string[] {
  return settled.map(({ settlement }) => settlement.kind);
}

for (const [name, traits] of Object.entries({ ARTEMIS, RABBITMQ, PULSAR, FAILOVER, REDIS_ZSET })) {
  test(`${name}: on a full queue, each attempt runs on time, and onFinalFailure and a dead letter follow the last`, () =>
    withBroker(
      fullQueue(traits),
      retryEvery(20_000),
      async ({ bq, broker, clock, seen, start }) => {
        const calls: { call: number | string; atMs: number }[] = [];
        const startMs = clock.elapsed();
        const recordCall = (call: number | string): void => {
          calls.push({ call, atMs: clock.elapsed() - startMs });
        };
        bq.handle(URN, (_, { attempt }) => {
          recordCall(attempt);
          fail();
        }, { onFinalFailure: () => recordCall("hook") });
        broker.put(1);
        await start();
        await clock.advance(100_000);
        assert.deepEqual(calls, [
          { call: 1, atMs: 0 },
          { call: 2, atMs: 20_000 },
          { call: 3, atMs: 40_000 },
          { call: "hook", atMs: 40_000 },
        ]);
        const retries = seen.of("retried").map(({ attempt, delayMs }) => ({ attempt, delayMs }));
        assert.deepEqual(retries, [
          { attempt: 1, delayMs: 20_000 },
          { attempt: 2, delayMs: 20_000 },
        ]);
        assert.deepEqual(settledKinds(broker), ["deadLetter"]);
        const { record } = broker.settled[0]!.settlement as { record: Uint8Array };
        assert.equal(JSON.parse(new TextDecoder().decode(record)).attempts, 3);
      },
    ));
}

test("once the queue has room, the copy carries the attempt count and the remaining delay", () => {
  let isFull = true;
  return withBroker(fullQueue(PULSAR, () => isFull), retryEvery(300_000), async (fixture) => {
    const { broker, clock, start, started } = fixture;
    broker.put(1);
    await start(fail);
    await clock.advance(400_000);
    isFull = false;
    await clock.advance(30_000);
    assert.equal(started.length, 2);
    const { kind, attempts, delayMs } = broker.settled[0]!.settlement as Record<string, unknown>;
    // Attempts 1 and 2 fail at 0 s and 300 s, so attempt 3 is due at 600 s.
    // The worker tries to publish the copy every 30 s, and so succeeds at 420 s.
    assert.deepEqual({ kind, attempts }, { kind: "retry", attempts: 2 });
    assert.equal(delayMs, 600_000 - 420_000);
  });
});

test("on a full queue, a deferral uses no attempt and does not spin, and its copy keeps the attempt count", () => {
  let isFull = true;
  return withBroker(fullQueue(ARTEMIS, () => isFull), retryEvery(1_000), async (fixture) => {
    const { bq, broker, clock, start } = fixture;
    const attempts: number[] = [];
    bq.handle(URN, (_, { attempt }) => {
      attempts.push(attempt);
      if (attempts.length === 1) fail();
      throw new DeferError(0);
    });
    broker.put(1);
    await start();
    await clock.advance(3_500);
    // Attempt 1 fails at 0 s. Attempt 2 defers at 1, 2 and 3 s, as a deferral waits at least 1 s.
    assert.deepEqual(attempts, [1, 2, 2, 2]);

    isFull = false;
    await clock.advance(1_000);
    assert.equal((broker.settled[0]!.settlement as { attempts?: number }).attempts, 1);
  });
});

test("a retry waiting in the worker keeps its attempt count when excess prefetch is requeued", () =>
  withBroker(fullQueue(REDIS_ZSET), retryEvery(100), async ({ bq, broker, clock, start }) => {
    const attempts: number[] = [];
    const failing = 20;
    const slow = 21;
    const prefetched = 22;
    // Quick messages start the prefetch. The slow one then has the only slot when the retry is due.
    bq.handle(URN, async ({ n }, { attempt }) => {
      if (n === slow) await clock.sleep(5_000);
      if (n !== failing) return;
      attempts.push(attempt);
      fail();
    });
    broker.put(30);
    await start();
    await clock.advance(10_000);
    assert.deepEqual(attempts, [1, 2, 3]);
    assert.ok(broker.requeued.includes(prefetched), `requeued: [${broker.requeued}]`);
  }));

test("a retry waiting in the worker blocks later messages with its key, but not other keys", () =>
  withBroker(fullQueue(PULSAR), { ...retryEvery(1_000), concurrency: 5 }, async (fixture) => {
    const { broker, clock, start, started } = fixture;
    const failing = 0;
    const sameKey = 1;
    const otherKey = 2;
    broker.put(keyed("aab"));
    await start((n) => {
      if (n === failing) fail();
    });
    await clock.advance(5_000);
    assert.deepEqual(started, [failing, otherKey, failing, failing, sameKey]);
  }));

for (const [name, traits] of Object.entries({ ARTEMIS, FAILOVER })) {
  test(`${name}: with more retries than it can hold, the worker warns once, delays new messages, and never retries early`, () =>
    withBroker(
      fullQueue(traits),
      { ...retryEvery(10_000, 2), concurrency: 50 },
      async (fixture) => {
        const { broker, clock, seen, start } = fixture;
        const failedAtMs = new Map<number, number>();
        const retryDelaysMs: number[] = [];
        broker.put(13_000);
        await start((n) => {
          if (failedAtMs.has(n)) {
            retryDelaysMs.push(clock.elapsed() - failedAtMs.get(n)!);
            return;
          }
          failedAtMs.set(n, clock.elapsed());
          fail();
        });
        await clock.advance(100_000);
        assert.deepEqual(settledKinds(broker), Array(13_000).fill("ack"));
        assert.equal(Math.min(...retryDelaysMs), 10_000);
        // The worker stops receiving, so some first attempts wait until earlier retries have run.
        const lastMs = Math.max(...failedAtMs.values());
        assert.ok(lastMs >= 10_000, `every first attempt had run by ${lastMs} ms`);
        // The bound on Artemis allows for 1,000 refused copies, those in flight, and the
        // prefetch. Failover's local delays are limited to 10,000. 100 is a margin.
        const maxUnsettled = traits === FAILOVER ? 12_100 : 3_100;
        assert.ok(broker.mostUnsettled <= maxUnsettled, `${broker.mostUnsettled} were unsettled`);
        assert.equal(
          seen.of("warning").filter(({ code }) => code === "localDelayLimit").length,
          1,
        );
      },
    ));
}

const CLOSE_CASES = [
  { outcome: "publishes a waiting retry if the queue has room", hasRoom: true, kind: "retry" },
  { outcome: "requeues a waiting retry if the queue is full", hasRoom: false, kind: "return" },
];

for (const { outcome, hasRoom, kind } of CLOSE_CASES) {
  test(`close() ${outcome}`, () => {
    let isFull = true;
    return withBroker(fullQueue(ARTEMIS, () => isFull), retryEvery(20_000), async (fixture) => {
      const { bq, broker, clock, start, started } = fixture;
      broker.put(1);
      await start(fail);
      await clock.advance(5_000);
      isFull = !hasRoom;
      const closing = bq.close();
      await clock.advance(0);
      await closing;
      assert.deepEqual(started, [0]);
      assert.deepEqual(settledKinds(broker), [kind]);
    });
  });
}

test("a retry waiting in the worker is requeued with a warning at the broker's maxHoldMs", () =>
  withBroker(
    fullQueue(RABBITMQ),
    retryEvery(3_600_000),
    async ({ broker, clock, start, warnings }) => {
      broker.put(1);
      await start(fail);
      await clock.advance(RABBITMQ.policy.maxHoldMs! - 1);
      assert.deepEqual(broker.requeued, []);
      await clock.advance(1);
      assert.deepEqual(broker.requeued, [0]);
      assert.deepEqual(warnings(), ["delayCut"]);
    },
  ));

test("a retry waiting in the worker does not run if its delivery is lost", () =>
  withBroker(fullQueue(ARTEMIS), retryEvery(1_000), async ({ broker, clock, start, started }) => {
    broker.put(1);
    await start(fail);
    broker.lose(0);
    await clock.advance(5_000);
    assert.deepEqual(started, [0]);
    assert.deepEqual(settledKinds(broker), []);
  }));

test("a copy that the transport declines as a precaution is not reported as writeFailed", () => {
  const isPrecaution = true;
  const cause = markFull(new Error("nearly full"), isPrecaution);
  const refusal = ({ kind }: Settlement) =>
    kind === "retry" ? new SettleWriteError("Cannot write", { cause }) : undefined;
  return withBroker({ ...RABBITMQ, refusal }, retryEvery(20_000), async (fixture) => {
    const { broker, clock, seen, start, started } = fixture;
    broker.put(1);
    await start(fail);
    await clock.advance(100_000);
    assert.deepEqual({
      runs: started.length,
      retried: seen.of("retried").length,
      writeFailed: seen.of("writeFailed").length,
    }, { runs: 3, retried: 2, writeFailed: 0 });
  });
});

test("a rate-limited message still runs if the queue is too full for its delayed copy", () => {
  const key = (): string => "shop";
  const options = {
    concurrency: { max: 4, perKey: 2, key },
    rateLimit: { max: 1, perMs: 40_000, key },
  };
  return withBroker(fullQueue(REDIS_ZSET), options, async ({ broker, clock, start, started }) => {
    broker.put(3);
    await start(() => {});
    await clock.advance(200_000);
    assert.deepEqual(started.toSorted(), [0, 1, 2]);
  });
});
