/**
 * The attempts of a message whose copy the broker refuses for lack of room.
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

function full(traits: Traits, isFull: () => boolean = () => true): Traits {
  const refusal = ({ kind }: Settlement): Error | undefined =>
    isFull() && (kind === "retry" || kind === "release")
      ? new SettleWriteError("Cannot write", { cause: markFull(new Error("no room")) })
      : undefined;
  return { ...traits, refusal };
}

function every(baseMs: number, maxAttempts: number = 3): BabelQueueOptions {
  return { maxAttempts, retry: { baseMs, multiplier: 1, maxMs: 0, jitter: "none" } };
}

function fail(): never {
  throw new Error("no");
}

function kindsOf({ settled }: SimulatedBroker): string[] {
  return settled.map(({ settlement }) => settlement.kind);
}

for (const [name, traits] of Object.entries({ ARTEMIS, RABBITMQ, PULSAR, FAILOVER, REDIS_ZSET })) {
  test(`${name}: each attempt comes on time, and the hook and the dead letter follow the last`, () =>
    withBroker(full(traits), every(20_000), async ({ bq, broker, clock, seen, start }) => {
      const runs: [number | string, number][] = [];
      const startMs = clock.elapsed();
      const note = (what: number | string): void => {
        runs.push([what, clock.elapsed() - startMs]);
      };
      bq.handle(URN, (_, { attempt }) => (note(attempt), fail()), {
        onFinalFailure: () => note("hook"),
      });
      broker.put(1);
      await start();
      await clock.advance(100_000);
      assert.deepEqual(runs, [[1, 0], [2, 20_000], [3, 40_000], ["hook", 40_000]]);
      const retries = seen.of("retried").map(({ attempt, delayMs }) => [attempt, delayMs]);
      assert.deepEqual(retries, [[1, 20_000], [2, 20_000]]);
      assert.deepEqual(kindsOf(broker), ["deadLetter"]);
      const { record } = broker.settled[0]!.settlement as { record: Uint8Array };
      assert.equal(JSON.parse(new TextDecoder().decode(record)).attempts, 3);
    }));
}

test("once there is room, the copy takes the count and the rest of a long delay", () => {
  let isFull = true;
  return withBroker(full(PULSAR, () => isFull), every(300_000), async (fixture) => {
    const { broker, clock, start, started } = fixture;
    broker.put(1);
    await start(fail);
    await clock.advance(400_000);
    isFull = false;
    await clock.advance(30_000);
    assert.equal(started.length, 2);
    const { kind, attempts, delayMs } = broker.settled[0]!.settlement as Record<string, unknown>;
    assert.deepEqual([kind, attempts, delayMs], ["retry", 2, 180_000]);
  });
});

test("a deferral uses no attempt, makes no busy loop, and its copy carries the kept count", () => {
  let isFull = true;
  return withBroker(full(ARTEMIS, () => isFull), every(1_000), async (fixture) => {
    const { bq, broker, clock, start } = fixture;
    const attempts: number[] = [];
    bq.handle(URN, (_, { attempt }) => {
      if (attempts.push(attempt) === 1) fail();
      throw new DeferError(0);
    });
    broker.put(1);
    await start();
    await clock.advance(3_500);
    assert.deepEqual(attempts, [1, 2, 2, 2]);
    isFull = false;
    await clock.advance(1_000);
    assert.equal((broker.settled[0]!.settlement as { attempts?: number }).attempts, 1);
  });
});

test("a message keeps its attempts when the excess prefetch around it is requeued", () =>
  withBroker(full(REDIS_ZSET), every(100), async ({ bq, broker, clock, start }) => {
    const attempts: number[] = [];
    // Quick messages open the prefetch. Then a slow one has the only slot when the retry is due.
    bq.handle(URN, async ({ n }, { attempt }) => {
      if (n === 21) await clock.sleep(5_000);
      if (n !== 20) return;
      attempts.push(attempt);
      fail();
    });
    broker.put(30);
    await start();
    await clock.advance(10_000);
    assert.deepEqual({ attempts, requeuedOthers: broker.requeued.includes(22) }, {
      attempts: [1, 2, 3],
      requeuedOthers: true,
    });
  }));

test("the later messages of a unit wait for the one that is kept", () =>
  withBroker(full(PULSAR), { ...every(1_000), concurrency: 5 }, async (fixture) => {
    const { broker, clock, start, started } = fixture;
    broker.put(keyed("aab"));
    await start((n) => n === 0 && fail());
    await clock.advance(5_000);
    assert.deepEqual(started, [0, 2, 0, 0, 1]);
  }));

for (const [name, traits] of Object.entries({ ARTEMIS, FAILOVER })) {
  test(`${name}: beyond the bound the worker warns, and attempts come late and never early`, () =>
    withBroker(full(traits), { ...every(10_000, 2), concurrency: 50 }, async (fixture) => {
      const { broker, clock, seen, start } = fixture;
      const firstMs = new Map<number, number>();
      const waits: number[] = [];
      broker.put(4_000);
      await start((n) => {
        if (firstMs.has(n)) return void waits.push(clock.elapsed() - firstMs.get(n)!);
        firstMs.set(n, clock.elapsed());
        fail();
      });
      await clock.advance(100_000);
      assert.deepEqual(kindsOf(broker), Array(4_000).fill("ack"));
      assert.equal(Math.min(...waits), 10_000);
      // Local delays, refused copies and the prefetch have a bound of 1,000 each.
      assert.ok(broker.mostUnsettled <= 3_100, String(broker.mostUnsettled));
      assert.equal(
        seen.of("warning").filter(({ message }) => /is too full to accept/.test(message)).length,
        1,
      );
    }));
}

for (const [hasRoom, kind] of [[true, "retry"], [false, "return"]] as const) {
  test(`a stop ends the wait with a ${kind}`, () => {
    let isFull = true;
    return withBroker(full(ARTEMIS, () => isFull), every(20_000), async (fixture) => {
      const { bq, broker, clock, start, started } = fixture;
      broker.put(1);
      await start(fail);
      await clock.advance(5_000);
      isFull = !hasRoom;
      const closing = bq.close();
      await clock.advance(0);
      await closing;
      assert.deepEqual([started, kindsOf(broker)], [[0], [kind]]);
    });
  });
}

test("a message is requeued, with a warning, when the broker allows no longer wait", () =>
  withBroker(full(RABBITMQ), every(3_600_000), async ({ broker, clock, start, warnings }) => {
    broker.put(1);
    await start(fail);
    await clock.advance(RABBITMQ.policy.maxHoldMs! - 1);
    assert.deepEqual(broker.requeued, []);
    await clock.advance(1);
    assert.deepEqual([broker.requeued, warnings()], [[0], ["delayCut"]]);
  }));

test("a message that is lost during its wait does not run again", () =>
  withBroker(full(ARTEMIS), every(1_000), async ({ broker, clock, start, started }) => {
    broker.put(1);
    await start(fail);
    broker.lose(0);
    await clock.advance(5_000);
    assert.deepEqual([started, kindsOf(broker)], [[0], []]);
  }));

test("a copy that the transport leaves out as a precaution is no failed write", () => {
  const cause = markFull(new Error("nearly full"), true);
  const refusal = ({ kind }: Settlement) =>
    kind === "retry" ? new SettleWriteError("Cannot write", { cause }) : undefined;
  return withBroker({ ...RABBITMQ, refusal }, every(20_000), async (fixture) => {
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

test("a message that a limit has deferred, and whose copy finds no room, runs in its turn", () => {
  const key = (): string => "shop";
  const options = {
    concurrency: { max: 4, perKey: 2, key },
    rateLimit: { max: 1, perMs: 40_000, key },
  };
  return withBroker(full(REDIS_ZSET), options, async ({ broker, clock, start, started }) => {
    broker.put(3);
    await start(() => {});
    await clock.advance(200_000);
    assert.deepEqual(started.toSorted(), [0, 1, 2]);
  });
});
