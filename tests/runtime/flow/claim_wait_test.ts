/**
 * Tests how a delivery waits for another delivery's claim (`runtime/worker/claim_waits.ts`), on
 * simulated brokers.
 *
 * A _claim_ is a message's idempotency lock. It expires after its _lease_ unless its owner extends
 * it. A _duplicate_ that finds the claim taken waits in the worker without a handler slot, and
 * tries again every 5 s. If it may not wait, it is _deferred_: postponed through the broker. A
 * _shared_ rate limit is one with a `store`.
 *
 * On Pulsar and Kafka, a deferral is settled as a `retry` with an unchanged attempt count.
 *
 * @module
 * @level unit
 * @portable long
 */

import type { BabelQueueOptions } from "@bq/core";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import type { RateLimitStore } from "@bq/core/rate-limit";
import assert from "node:assert/strict";
import { SlidingWindows } from "../../../runtime/limits/sliding_window.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { envelope, META, URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import * as traits from "../traits/brokers.ts";
import { type BrokerFixture, withBroker } from "../traits/fixture.ts";
import type { Given, Traits } from "../traits/simulated_broker.ts";

const LEASE_MS = 60_000;
const MINUTE_MS = 60_000;

interface Setup extends BrokerFixture {
  /** Enqueues message `n`. With `claimedMs`, another worker holds its claim for that long. */
  put(n: number, claimedMs?: number, fields?: Given): void;
  /** Advances the clock by `minutes`, and extends the claim every 20 s as a live owner does. */
  keepClaimAlive(n: number, minutes: number): Promise<void>;
  settledKinds(): string[];
}

/** Returns the `meta` of message `n` as JSON. Its id, `id-<n>`, identifies its claim. */
function metaOf(n: number): string {
  return JSON.stringify({ ...JSON.parse(META), id: `id-${n}` });
}

function assertAtMostFivePerSecond(startsMs: readonly number[]): void {
  const tooEarlyMs = startsMs.filter((atMs, index) =>
    index >= 5 && atMs - startsMs[index - 5]! < 1_000
  );
  assert.deepEqual(tooEarlyMs, []);
}

/** Runs `work` with a client that uses `idempotent()`. */
function withClaims(
  brokerTraits: Traits,
  options: BabelQueueOptions,
  work: (setup: Setup) => Promise<void>,
) {
  return withBroker(brokerTraits, options, (fixture) => {
    const { bq, clock, broker } = fixture;
    const store = new InMemoryStore({ clock });
    bq.use(idempotent(store, { clock }));
    return work({
      ...fixture,
      put(n, claimedMs, fields) {
        if (claimedMs) store.claim(`id-${n}`, "other", claimedMs);
        const meta = metaOf(n);
        broker.put([{ body: bytes(envelope({ data: `{"n":${n}}`, meta })), ...fields }]);
      },
      async keepClaimAlive(n, minutes) {
        for (let left = 3 * minutes; left > 0; left--) {
          await clock.advance(MINUTE_MS / 3);
          store.extend(`id-${n}`, "other", LEASE_MS);
        }
      },
      settledKinds: () => broker.settled.map(({ settlement }) => settlement.kind),
    });
  });
}

for (const [name, brokerTraits] of Object.entries(traits)) {
  for (const prefetch of [undefined, 2]) {
    test(`${name}, prefetch ${prefetch ?? "unset"}: waiting for a dead worker's claims uses no slot or attempt, and the worker stays healthy`, () => {
      const options = {
        concurrency: 2,
        retry: { maxLocalDelayMs: 0 },
        ...(prefetch && { prefetch }),
      };
      return withClaims(brokerTraits, options, async (fixture) => {
        const { bq, clock, seen, start, started, put, settledKinds, broker } = fixture;
        for (let n = 0; n < 5; n++) put(n, LEASE_MS);
        await start(() => {});

        // Shortly before the claims expire, an unclaimed message arrives and runs immediately.
        await clock.advance(LEASE_MS - 2_000);
        put(5);
        await clock.advance(0);
        const { ok, queues: [queue] } = bq.health();
        assert.deepEqual(started, [5]);
        assert.equal(ok, true);
        assert.equal(queue!.delayedLocally, 5);
        // Only a broker that pushes is resized. It needs room for 5 waiting deliveries and 2 slots.
        const windowSize = broker.sizes.at(-1) ?? 7;
        assert.ok(windowSize >= 7, `the window has room for ${windowSize} deliveries`);

        // The claims expire.
        await clock.advance(2_000);
        assert.deepEqual(seen.of("handled").map(({ attempt }) => attempt), Array(6).fill(1));
        assert.deepEqual(settledKinds(), Array(6).fill("ack"));
        const problems = seen.events.filter((event) =>
          event.level !== "info" && "messageId" in event
        );
        assert.deepEqual(problems, []);
      });
    });
  }
}

test("a duplicate is deferred after two leases if the owner keeps extending the claim", () =>
  withClaims(traits.PULSAR, {}, async ({ start, put, keepClaimAlive, broker, settledKinds }) => {
    put(0, LEASE_MS);
    await start(() => {});
    await keepClaimAlive(0, 3);
    assert.deepEqual(broker.settled.map(({ atMs }) => atMs), [2 * LEASE_MS]);
    assert.deepEqual(settledKinds(), ["retry"]);
  }));

test("SQS: a duplicate waits through a claim of 20 minutes, because a deferral would use an attempt", () =>
  withClaims(traits.SQS, {}, async ({ start, put, keepClaimAlive, settledKinds }) => {
    put(0, LEASE_MS);
    await start(() => {});
    await keepClaimAlive(0, 20);
    assert.deepEqual(settledKinds(), []);
  }));

test("RabbitMQ: a waiting duplicate blocks its key, and is settled before the consumer timeout", () => {
  const concurrency = { max: 5, perKey: 1, key: () => "one" };
  return withClaims(
    traits.RABBITMQ,
    { concurrency },
    async ({ start, put, keepClaimAlive, started, broker }) => {
      put(0, LEASE_MS);
      await start(() => {});
      await keepClaimAlive(0, 10);
      put(1);
      await keepClaimAlive(0, 4);
      assert.deepEqual({ started, settled: broker.settled }, { started: [], settled: [] });
      await keepClaimAlive(0, 2);
      // The `maxHoldMs` of RabbitMQ's policy is 15 minutes.
      assert.equal(broker.settled[0]?.atMs, 15 * MINUTE_MS);
    },
  );
});

test("at most 1,000 duplicates plus one per slot wait in the worker, and the rest are deferred", () =>
  withClaims(
    traits.PULSAR,
    { concurrency: 10 },
    async ({ bq, clock, start, put, settledKinds }) => {
      for (let n = 0; n < 1_015; n++) put(n, LEASE_MS);
      await start(() => {});
      await clock.advance(1_000);
      const waiting = bq.health().queues[0]!.delayedLocally;
      const deferred = settledKinds().length;
      assert.deepEqual({ waiting, deferred }, { waiting: 1_010, deferred: 5 });
      assert.deepEqual(settledKinds(), Array(5).fill("retry"));
    },
  ));

test("pause() and close() each requeue a waiting duplicate unchanged, without a warning", () =>
  withClaims(traits.REDIS, {}, async ({ bq, clock, start, put, broker, warnings }) => {
    put(0, LEASE_MS);
    await start(() => {});
    bq.pause();
    await clock.advance(0);
    bq.resume();
    await clock.advance(0);
    await bq.close();
    const settlements = broker.settled.map(({ settlement }) => settlement);
    assert.deepEqual(settlements, Array(2).fill({ kind: "return", unstarted: true }));
    assert.deepEqual(warnings(), []);
  }));

for (const [name, brokerTraits] of Object.entries({ Pulsar: traits.PULSAR, SQS: traits.SQS })) {
  test(`${name}: a duplicate goes back to the broker if a long handler has taken the only slot`, () =>
    withClaims(brokerTraits, { concurrency: 1 }, async (fixture) => {
      const { clock, start, put, broker, settledKinds } = fixture;
      put(0, LEASE_MS);
      put(1);
      await start(() => clock.sleep(MINUTE_MS));
      await clock.advance(20_000);
      // The duplicate is due to try again after 5 s, and then waits at most 10 s for a slot.
      assert.deepEqual(broker.settled.map(({ n }) => n), [0]);
      assert.deepEqual(settledKinds(), [name === "SQS" ? "release" : "retry"]);
      await clock.advance(2 * MINUTE_MS);
    }));
}

test("waiting duplicates do not use up a rate limit, and obey it when their claims expire", () => {
  const options = { concurrency: 10, rateLimit: { max: 1, perMs: 1_000 } };
  return withClaims(traits.REDIS_ZSET, options, async ({ clock, start, put, started }) => {
    for (let n = 0; n < 100; n++) put(n, n < 5 ? LEASE_MS : 0);
    const seconds: number[] = [];
    await start(() => void seconds.push(Math.floor(clock.elapsed() / 1_000)));
    await clock.advance(50_000);
    // One message starts in each of the seconds 0 to 50.
    assert.equal(started.length, 51);

    // The claims expire at 60 s. Still, no two messages start in the same second.
    await clock.advance(60_000);
    assert.equal(started.length, 100);
    assert.equal(new Set(seconds).size, 100);
  });
});

test("SQS: stop() waits for the pending long poll, but not for a claim", () =>
  withClaims(traits.SQS, {}, async ({ clock, start, put, bq, broker }) => {
    put(0, LEASE_MS);
    await start(() => {});
    await Promise.all([bq.stop(), clock.advance(MINUTE_MS)]);
    // `pollTimeoutMs` is 1 s by default.
    assert.deepEqual(broker.settled.map(({ atMs }) => atMs), [1_000]);
  }));

for (const hasMiddleware of [false, true]) {
  const setup = hasMiddleware ? "with a middleware" : "without a middleware";
  test(`${setup}, duplicates obey the rate limit when their claims are released together`, () => {
    const options = { concurrency: 50, rateLimit: { max: 5, perMs: 1_000 } };
    return withBroker(traits.REDIS_ZSET, options, async ({ bq, broker, clock, start }) => {
      const store = new InMemoryStore({ clock });
      if (hasMiddleware) bq.use((_, next) => next());
      bq.use(idempotent(store, { clock }));
      for (let n = 0; n < 30; n++) {
        store.claim(`id-${n}`, "other", 10 * MINUTE_MS);
        const meta = metaOf(n);
        broker.put([{ body: bytes(envelope({ meta })) }]);
      }
      const startsMs: number[] = [];
      await start(() => void startsMs.push(clock.elapsed()));
      await clock.advance(25_000);
      for (let n = 0; n < 30; n++) store.release(`id-${n}`, "other");
      await clock.advance(20_000);
      assert.equal(startsMs.length, 30);
      assertAtMostFivePerSecond(startsMs);
    });
  });
}

test("messages obey the rate limit when a stalled store grants their claims together", () => {
  const options = { concurrency: 50, rateLimit: { max: 5, perMs: 1_000 } };
  return withBroker(traits.REDIS_ZSET, options, async ({ bq, broker, clock, start }) => {
    const store = new InMemoryStore({ clock });
    const stallEnded = clock.sleep(8_000);
    const claim = () => stallEnded.then(() => ({ kind: "claimed" }) as const);
    bq.use(idempotent(Object.assign(store, { claim }), { clock }));
    broker.put(30);
    const startsMs: number[] = [];
    await start(() => void startsMs.push(clock.elapsed()));
    await clock.advance(20_000);
    assert.equal(startsMs.length, 30);
    assertAtMostFivePerSecond(startsMs);
  });
});

test("at most 32 MiB of duplicates wait in the worker, and they block no other message", () =>
  withClaims(traits.REDIS_ZSET, { concurrency: 4 }, async ({ broker, start, put, started }) => {
    const meta = metaOf(0);
    const body = bytes(envelope({ data: `{"text":"${"x".repeat(2 ** 22)}"}`, meta }));
    for (let n = 0; n < 20; n++) put(0, LEASE_MS, { body });
    put(1);
    await start(() => {});
    // Each body is slightly over 4 MiB, so 7 fit.
    assert.equal(broker.unsettled, 7);
    assert.deepEqual(started, [1]);
  }));

test("Kafka: a duplicate is deferred once the claim is extended, and the next duplicate immediately", () =>
  withClaims(traits.KAFKA, {}, async (fixture) => {
    const { broker, clock, start, put, keepClaimAlive, settledKinds } = fixture;
    put(0, LEASE_MS);
    await start(() => {});
    await keepClaimAlive(0, 1);
    put(0);
    await clock.advance(0);
    // The owner extends the claim at 20 s, and the duplicate sees that on its next try, at 25 s.
    assert.deepEqual(broker.settled.map(({ atMs }) => atMs), [25_000, MINUTE_MS]);
    assert.deepEqual(settledKinds(), ["retry", "retry"]);
  }));

test("Kafka: a duplicate does not wait if the original is running in the same worker", () =>
  withClaims(traits.KAFKA, { concurrency: 2 }, async ({ clock, start, put, settledKinds }) => {
    put(0);
    await start(() => clock.sleep(MINUTE_MS));
    put(0);
    await clock.advance(0);
    assert.deepEqual(settledKinds(), ["retry"]);
    await clock.advance(MINUTE_MS);
  }));

test("Pulsar: a waiting duplicate does not keep a recalled consumer from closing, so other keys still run", () =>
  withClaims(traits.PULSAR_KEY_SHARED, {}, async ({ broker, clock, start, put, started }) => {
    put(0, 10 * MINUTE_MS, { key: "a", orderingUnit: "a" });
    await start(() => {});
    broker.subscriptions[0]!.recall!();
    put(1, 0, { key: "b", orderingUnit: "b" });
    await clock.advance(100);
    assert.deepEqual(started, [1]);
    // Pulsar redelivers message 0 only once its consumer has closed.
    assert.deepEqual(broker.answers.flat().filter((n) => n === 0), [0, 0]);
  }));

test("two duplicates that compete for a claim and a shared rate limit do not livelock", () =>
  withBroker(traits.REDIS, {}, async ({ bq, broker, clock }) => {
    // Without jitter, one duplicate could always get the limit's start, and the other the claim.
    const windows = new SlidingWindows();
    const claims = new InMemoryStore({ clock });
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
    assert.equal(runs, 1);
    assert.deepEqual(broker.settled.map(({ settlement }) => settlement.kind), ["ack", "ack"]);
  }));

test("batches stay full under a rate limit if claim() takes a varying time", () => {
  const options = { rateLimit: { max: 100, perMs: 1_000 } };
  return withBroker(traits.REDIS_ZSET, options, async ({ bq, broker, clock, start }) => {
    let claims = 0;
    const claim = () => {
      const latencyMs = 1 + claims % 5;
      claims++;
      return clock.sleep(latencyMs).then(() => ({ kind: "claimed" }) as const);
    };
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
  const take = (_: string, { count }: { count: number }) => {
    taken += count;
    return Promise.resolve({ taken: count, left: 1_000 - taken, waitMs: 0 });
  };
  const options = { concurrency: 2, rateLimit: { max: 1_000, perMs: MINUTE_MS, store: { take } } };
  return withBroker(traits.REDIS_ZSET, options, async ({ bq, broker, clock, start, started }) => {
    const claim = () =>
      clock.elapsed() < MINUTE_MS
        ? Promise.reject(new Error("down"))
        : ({ kind: "claimed" } as const);
    bq.use(idempotent(Object.assign(new InMemoryStore({ clock }), { claim }), { clock }));
    broker.put(20);
    await start(() => {});
    await clock.advance(2 * MINUTE_MS);
    assert.equal(started.length, 20);
    // Each slot wastes one start on its first try. Reruns are charged only after the claim.
    assert.equal(taken, 22);
  });
});
