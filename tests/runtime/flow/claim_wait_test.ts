/**
 * Tests the wait of a delivery for the claim of another, with the traits of each broker.
 *
 * @module
 * @level unit
 * @portable long
 */

import type { BabelQueueOptions } from "@bq/core";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import type { RateLimitStore } from "@bq/core/rate-limit";
import assert from "node:assert/strict";
import { SlidingWindows } from "../../../runtime/flow/sliding_window.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { envelope, META, URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import * as traits from "../traits/brokers.ts";
import { type BrokerFixture, withBroker } from "../traits/fixture.ts";
import type { Given, Traits } from "../traits/simulated_broker.ts";

const [LEASE_MS, MINUTE] = [60_000, 60_000];

interface Setup extends BrokerFixture {
  /** Puts the message `n` on the queue. Another delivery has its claim for `claimedMs`. */
  put(n: number, claimedMs?: number, fields?: Given): void;
  /** Extends the claim of a message for some minutes, as a living worker does. */
  keep(n: number, minutes: number): Promise<void>;
  kinds(): string[];
}

function withClaims(
  broker: Traits,
  options: BabelQueueOptions,
  work: (setup: Setup) => Promise<void>,
) {
  return withBroker(broker, options, (fixture) => {
    const { bq, clock, broker } = fixture;
    const store = new InMemoryStore({ clock });
    bq.use(idempotent(store, { clock }));
    return work({
      ...fixture,
      put(n, claimedMs, fields) {
        if (claimedMs) store.claim(`id-${n}`, "other", claimedMs);
        const meta = JSON.stringify({ ...JSON.parse(META), id: `id-${n}` });
        broker.put([{ body: bytes(envelope({ data: `{"n":${n}}`, meta })), ...fields }]);
      },
      async keep(n, minutes) {
        for (let left = 3 * minutes; left > 0; left--) {
          await clock.advance(MINUTE / 3);
          store.extend(`id-${n}`, "other", LEASE_MS);
        }
      },
      kinds: () => broker.settled.map(({ settlement }) => settlement.kind),
    });
  });
}

for (const [name, broker] of Object.entries(traits)) {
  for (const prefetch of [undefined, 2]) {
    test(`${name}, prefetch ${prefetch}: dead claims take no slot, no attempt and no readiness`, () => {
      const options = {
        concurrency: 2,
        retry: { maxLocalDelayMs: 0 },
        ...(prefetch && { prefetch }),
      };
      return withClaims(
        broker,
        options,
        async ({ bq, clock, seen, start, started, put, kinds, broker }) => {
          for (let n = 0; n < 5; n++) put(n, LEASE_MS);
          await start(() => {});
          await clock.advance(LEASE_MS - 2_000);
          put(5);
          await clock.advance(0);
          const { ok, queues: [queue] } = bq.health();
          assert.deepEqual(
            {
              started,
              ok,
              waiting: queue!.delayedLocally,
              hasRoom: (broker.sizes.at(-1) ?? 7) >= 7,
            },
            { started: [5], ok: true, waiting: 5, hasRoom: true },
          );
          await clock.advance(2_000);
          assert.deepEqual({
            attempts: seen.of("handled").map(({ attempt }) => attempt),
            settled: kinds(),
            aboveInfo: seen.events.filter((event) =>
              event.level !== "info" && "messageId" in event
            ),
          }, { attempts: Array(6).fill(1), settled: Array(6).fill("ack"), aboveInfo: [] });
        },
      );
    });
  }
}

test("a claim that lives on defers its duplicate after two leases", () =>
  withClaims(traits.PULSAR, {}, async ({ start, put, keep, broker }) => {
    put(0, LEASE_MS);
    await start(() => {});
    await keep(0, 3);
    assert.deepEqual(broker.settled.map(({ atMs }) => atMs), [2 * LEASE_MS]);
  }));

test("where a deferral uses an attempt, the duplicate waits for a job of 20 minutes", () =>
  withClaims(traits.SQS, {}, async ({ start, put, keep, kinds }) => {
    put(0, LEASE_MS);
    await start(() => {});
    await keep(0, 20);
    assert.deepEqual(kinds(), []);
  }));

test("a waiting message keeps its place in its key, until RabbitMQ would time out", () => {
  const concurrency = { max: 5, perKey: 1, key: () => "one" };
  return withClaims(
    traits.RABBITMQ,
    { concurrency },
    async ({ start, put, keep, started, broker }) => {
      put(0, LEASE_MS);
      await start(() => {});
      await keep(0, 10);
      put(1);
      await keep(0, 4);
      assert.deepEqual({ started, settled: broker.settled }, { started: [], settled: [] });
      await keep(0, 2);
      assert.equal(broker.settled[0]?.atMs, 15 * MINUTE);
    },
  );
});

test("a thousand deliveries and one for each slot may wait, and further ones are deferred", () =>
  withClaims(traits.PULSAR, { concurrency: 10 }, async ({ bq, clock, start, put, kinds }) => {
    for (let n = 0; n < 1_015; n++) put(n, LEASE_MS);
    await start(() => {});
    await clock.advance(1_000);
    assert.deepEqual({ waiting: bq.health().queues[0]!.delayedLocally, deferred: kinds().length }, {
      waiting: 1_010,
      deferred: 5,
    });
  }));

test("a pause and a stop requeue a waiting delivery unchanged", () =>
  withClaims(traits.REDIS, {}, async ({ bq, clock, start, put, broker, warnings }) => {
    put(0, LEASE_MS);
    await start(() => {});
    bq.pause();
    await clock.advance(0);
    bq.resume();
    await clock.advance(0);
    await bq.close();
    assert.deepEqual({
      settled: broker.settled.map(({ settlement }) => settlement),
      warnings: warnings(),
    }, {
      settled: Array(2).fill({ kind: "return", unstarted: true }),
      warnings: [],
    });
  }));

for (const [name, broker] of [["Pulsar", traits.PULSAR], ["SQS", traits.SQS]] as const) {
  test(`${name}: a delivery whose slot a long job has taken goes back for other workers`, () =>
    withClaims(broker, { concurrency: 1 }, async ({ clock, start, put, broker }) => {
      put(0, LEASE_MS);
      put(1);
      await start(() => clock.sleep(MINUTE));
      await clock.advance(20_000);
      assert.deepEqual(broker.settled.map(({ n }) => n), [0]);
      await clock.advance(2 * MINUTE);
    }));
}

test("waiting deliveries do not use up a rate limit, and keep it when their claims end", () => {
  const options = { concurrency: 10, rateLimit: { max: 1, perMs: 1_000 } };
  return withClaims(traits.REDIS_ZSET, options, async ({ clock, start, put, started }) => {
    for (let n = 0; n < 100; n++) put(n, n < 5 ? LEASE_MS : 0);
    const seconds: number[] = [];
    await start(() => void seconds.push(Math.floor(clock.elapsed() / 1_000)));
    await clock.advance(50_000);
    assert.equal(started.length, 51);
    await clock.advance(60_000);
    assert.deepEqual({ started: started.length, seconds: new Set(seconds).size }, {
      started: 100,
      seconds: 100,
    });
  });
});

test("SQS: a stop waits for the open poll, and not for a claim", () =>
  withClaims(traits.SQS, {}, async ({ clock, start, put, bq, broker }) => {
    put(0, LEASE_MS);
    await start(() => {});
    await Promise.all([bq.stop(), clock.advance(MINUTE)]);
    assert.deepEqual(broker.settled.map(({ atMs }) => atMs), [1_000]);
  }));

for (const hasMiddleware of [false, true]) {
  test(`claims that end early start no more than the limit, middleware ${hasMiddleware}`, () => {
    const options = { concurrency: 50, rateLimit: { max: 5, perMs: 1_000 } };
    return withBroker(traits.REDIS_ZSET, options, async ({ bq, broker, clock, start }) => {
      const store = new InMemoryStore({ clock });
      if (hasMiddleware) bq.use((_, next) => next());
      bq.use(idempotent(store, { clock }));
      for (let n = 0; n < 30; n++) {
        store.claim(`id-${n}`, "other", 10 * MINUTE);
        const meta = JSON.stringify({ ...JSON.parse(META), id: `id-${n}` });
        broker.put([{ body: bytes(envelope({ meta })) }]);
      }
      const startsMs: number[] = [];
      await start(() => void startsMs.push(clock.elapsed()));
      await clock.advance(25_000);
      for (let n = 0; n < 30; n++) store.release(`id-${n}`, "other");
      await clock.advance(20_000);
      const tooEarly = startsMs.filter((atMs, at) => at >= 5 && atMs - startsMs[at - 5]! < 1_000);
      assert.deepEqual({ started: startsMs.length, tooEarly }, { started: 30, tooEarly: [] });
    });
  });
}

test("a store that answers many claims at once starts no more than the limit", () => {
  const options = { concurrency: 50, rateLimit: { max: 5, perMs: 1_000 } };
  return withBroker(traits.REDIS_ZSET, options, async ({ bq, broker, clock, start }) => {
    const [store, awake] = [new InMemoryStore({ clock }), clock.sleep(8_000)];
    const claim = () => awake.then(() => ({ kind: "claimed" }) as const);
    bq.use(idempotent(Object.assign(store, { claim }), { clock }));
    broker.put(30);
    const startsMs: number[] = [];
    await start(() => void startsMs.push(clock.elapsed()));
    await clock.advance(20_000);
    const tooEarly = startsMs.filter((atMs, at) => at >= 5 && atMs - startsMs[at - 5]! < 1_000);
    assert.deepEqual({ started: startsMs.length, tooEarly }, { started: 30, tooEarly: [] });
  });
});

test("large duplicates wait in the worker up to a bound in bytes, and hold up no other message", () =>
  withClaims(traits.REDIS_ZSET, { concurrency: 4 }, async ({ broker, start, put, started }) => {
    const meta = JSON.stringify({ ...JSON.parse(META), id: "id-0" });
    const body = bytes(envelope({ data: `{"text":"${"x".repeat(2 ** 22)}"}`, meta }));
    for (let n = 0; n < 20; n++) put(0, LEASE_MS, { body });
    put(1);
    await start(() => {});
    assert.deepEqual({ kept: broker.unsettled, started }, { kept: 7, started: [1] });
  }));

test("Kafka: a duplicate leaves its partition once the claim is extended, and its copy at once", () =>
  withClaims(traits.KAFKA, {}, async ({ broker, clock, start, put, keep }) => {
    put(0, LEASE_MS);
    await start(() => {});
    await keep(0, 1);
    put(0);
    await clock.advance(0);
    assert.deepEqual(broker.settled.map(({ atMs }) => atMs), [25_000, MINUTE]);
  }));

test("Kafka: a duplicate of a job that runs in the same worker does not wait", () =>
  withClaims(traits.KAFKA, { concurrency: 2 }, async ({ clock, start, put, kinds }) => {
    put(0);
    await start(() => clock.sleep(MINUTE));
    put(0);
    await clock.advance(0);
    assert.equal(kinds().length, 1);
    await clock.advance(MINUTE);
  }));

test("Pulsar: a wait for a claim does not keep a consumer from closing", () =>
  withClaims(traits.PULSAR_KEY_SHARED, {}, async ({ broker, clock, start, put, started }) => {
    put(0, 10 * MINUTE, { key: "a", orderingUnit: "a" });
    await start(() => {});
    broker.subscriptions[0]!.recall!();
    put(1, 0, { key: "b", orderingUnit: "b" });
    await clock.advance(100);
    assert.deepEqual(started, [1]);
  }));

test("two duplicates do not take the claim and the start of a shared limit from each other forever", () =>
  withBroker(traits.REDIS, {}, async ({ bq, broker, clock }) => {
    const [windows, claims] = [new SlidingWindows(), new InMemoryStore({ clock })];
    const store: RateLimitStore = {
      take: (name, request) => Promise.resolve(windows.take(name, request, clock.elapsed())),
    };
    const release = claims.release.bind(claims);
    claims.release = (id, token) => clock.sleep(1).then(() => release(id, token));
    let runs = 0;
    bq.use(idempotent(claims, { clock, deferMs: 1_000 })).handle(URN, () => void runs++);
    claims.claim(JSON.parse(META).id, "other", 1_000);
    broker.put([{ body: bytes(envelope({})) }, { body: bytes(envelope({})) }]);
    void bq.run({ concurrency: 2, rateLimit: { max: 1, perMs: 1_000, store } });
    await clock.advance(10_000);
    assert.deepEqual(
      { runs, kinds: broker.settled.map(({ settlement }) => settlement.kind) },
      { runs: 1, kinds: ["ack", "ack"] },
    );
  }));

test("claims of different lengths do not break up the batches of a limit", () => {
  const options = { rateLimit: { max: 100, perMs: 1_000 } };
  return withBroker(traits.REDIS_ZSET, options, async ({ bq, broker, clock, start }) => {
    let claims = 0;
    const claim = () => clock.sleep(1 + claims++ % 5).then(() => ({ kind: "claimed" }) as const);
    bq.use(idempotent(Object.assign(new InMemoryStore({ clock }), { claim }), { clock }));
    const sizes: number[] = [];
    bq.handleBatch(URN, (items) => void sizes.push(items.length), { maxSize: 100 });
    broker.put(500);
    await start();
    await clock.advance(6_000);
    assert.deepEqual(sizes, [100, 100, 100, 100, 100]);
  });
});

test("an outage of the idempotency store does not use up a shared limit", () => {
  let taken = 0;
  const take = (_: string, { count }: { count: number }) =>
    Promise.resolve({ taken: count, left: 1_000 - (taken += count), waitMs: 0 });
  const options = { concurrency: 2, rateLimit: { max: 1_000, perMs: MINUTE, store: { take } } };
  return withBroker(traits.REDIS_ZSET, options, async ({ bq, broker, clock, start, started }) => {
    const claim = () =>
      clock.elapsed() < MINUTE ? Promise.reject(new Error("down")) : ({ kind: "claimed" } as const);
    bq.use(idempotent(Object.assign(new InMemoryStore({ clock }), { claim }), { clock }));
    broker.put(20);
    await start(() => {});
    await clock.advance(2 * MINUTE);
    assert.deepEqual({ started: started.length, taken }, { started: 20, taken: 22 });
  });
});
