/**
 * Tests leases on both Redis layouts (`transports/redis/subscription.ts` and `lua/extend.lua`).
 *
 * A _lease_ is the time for which a delivery stays reserved. Its end is stored in Unix seconds, as
 * the reservation's _score_ in a sorted set. After that time, the next reserve _recovers_ the
 * message by moving it back to the ready list. `retryAfterMs: null` turns leases off.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { fakeClock, recorder } from "@bq/core/testing";
import { settleOne } from "../../../../features/testing/settle_one.ts";
import { redis } from "@bq/redis";
import { latin, latinText } from "../../../fixtures/bytes.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../../fixtures/brokers/mod.ts";
import { BODY_AFTER_ONE_ATTEMPT, SAMPLE_BODY } from "../../../contract/vectors.ts";
import { advanceUntilSettled } from "../../../fixtures/client.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { Fixture, type FixtureOptions } from "../fixture.ts";
import { StockWorker } from "../stock_laravel.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());
/** The fixture's initial time, in Unix seconds. */
const NOW = 1_760_000_000;
const DEFAULT_LEASE_SECONDS = 90;

/** Registers a test with its own queue. */
function testOnQueue(
  name: string,
  options: FixtureOptions,
  run: (fixture: Fixture) => Promise<void>,
): void {
  test(name, async () => {
    const fixture = await Fixture.open(broker().port, options);
    await fixture.run(run);
  }, { ignore });
}

for (const layout of ["legacy", "zset"] as const) {
  const leaseSet = layout === "zset" ? "reserved" : "deadlines";

  testOnQueue(
    `extend() moves the score forward, never back, ${layout}`,
    { layout },
    async (fixture) => {
      await fixture.writeKeys({ ready: [SAMPLE_BODY] });
      const delivery = await fixture.reserveOne();
      assert.equal(delivery.leaseUntilMs, (NOW + DEFAULT_LEASE_SECONDS) * 1_000);
      const subscription = await fixture.subscription();

      // The new lease counts from the current time, rounded down to a second.
      fixture.now = NOW + 45.5;
      const extendedScore = NOW + 45 + DEFAULT_LEASE_SECONDS;
      assert.equal(await subscription.extend!(delivery), extendedScore * 1_000);
      assert.equal((await fixture.readKeys())[leaseSet][0]!.score, extendedScore);

      // The clock jumps back by an hour.
      fixture.now = NOW - 3_600;
      assert.equal(await subscription.extend!(delivery), extendedScore * 1_000);
      assert.equal((await fixture.readKeys())[leaseSet][0]!.score, extendedScore);
    },
  );

  testOnQueue(
    `extend() and an ack change nothing once the message has been recovered, ${layout}`,
    { layout },
    async (fixture) => {
      await fixture.writeKeys({ ready: [SAMPLE_BODY] });
      const delivery = await fixture.reserveOne();
      fixture.now = NOW + DEFAULT_LEASE_SECONDS;
      await fixture.migrate();
      const before = await fixture.readKeys();
      assert.equal(await (await fixture.subscription()).extend!(delivery), null);
      assert.deepEqual(await fixture.readKeys(), before);
      const result = await settleOne(await fixture.subscription(), delivery, { kind: "ack" });
      assert.equal(result, "expired");
      assert.deepEqual(await fixture.readKeys(), before);
    },
  );

  testOnQueue(
    `a delivery can be settled for a minute after its lease expires, but no later, ${layout}`,
    { layout },
    async (fixture) => {
      const advanceSeconds = (seconds: number): void => {
        fixture.now += seconds;
        fixture.skippedMs += seconds * 1_000;
      };
      await fixture.writeKeys({
        ready: [
          SAMPLE_BODY,
          SAMPLE_BODY.replace("paid", "sent"),
          SAMPLE_BODY.replace("paid", "lost"),
        ],
      });
      const [late, extended, forgotten] = await fixture.reserve(3);
      const subscription = await fixture.subscription();

      // The leases expired 10 s ago.
      advanceSeconds(100);
      assert.equal(await settleOne(subscription, late!, { kind: "ack" }), "settled");
      assert.equal(
        await subscription.extend!(extended!),
        (NOW + 100 + DEFAULT_LEASE_SECONDS) * 1_000,
      );

      // The lease that was not extended expired 61 s ago.
      advanceSeconds(51);
      // The server still has both reservations, so this answer comes from the subscription.
      assert.equal(await settleOne(subscription, forgotten!, { kind: "ack" }), "expired");
      assert.equal(await settleOne(subscription, extended!, { kind: "ack" }), "settled");
      assert.equal((await fixture.readKeys())[leaseSet].length, 1);
      assert.equal((await fixture.reserve(3)).length, 1);
    },
  );

  testOnQueue(
    `closing a snapshot subscription requeues a message long after its lease expired, ${layout}`,
    { layout },
    async (fixture) => {
      await fixture.writeKeys({ ready: [SAMPLE_BODY] });
      const { signal } = new AbortController();
      const options = { prefetch: 1, receiving: signal, lost: () => {}, snapshot: true };
      const snapshot = await fixture.transport.subscribe(fixture.queue, options);
      assert.equal((await snapshot.receive(1, 0)).length, 1);
      fixture.skippedMs = 3_600_000;
      await snapshot.close();
      assert.deepEqual((await fixture.readKeys())[leaseSet], []);
      assert.equal(latinText((await fixture.reserveOne()).body), SAMPLE_BODY);
    },
  );

  testOnQueue(
    `retryAfterMs is rounded up to whole seconds, ${layout}`,
    { layout, retryAfterMs: 1_200 },
    async (fixture) => {
      await fixture.writeKeys({ ready: [SAMPLE_BODY] });
      assert.equal((await fixture.reserveOne()).leaseUntilMs, (NOW + 2) * 1_000);
    },
  );

  testOnQueue(
    `close() requeues unsettled messages immediately, ${layout}`,
    { layout },
    async (fixture) => {
      await fixture.writeKeys({ ready: [SAMPLE_BODY] });
      await fixture.reserveOne();
      await (await fixture.subscription()).close();
      const { ready, processing, delayed, reserved } = await fixture.readKeys();
      assert.deepEqual({ processing, reserved }, { processing: [], reserved: [] });
      assert.deepEqual([...ready, ...delayed.map(({ member }) => member)], [SAMPLE_BODY]);
    },
  );

  testOnQueue(
    `without leases, a message stays reserved until requeueUnexpiring(), ${layout}`,
    { layout, retryAfterMs: null },
    async (fixture) => {
      assert.equal(fixture.transport.capabilities.leases, false);
      await fixture.writeKeys({ ready: [SAMPLE_BODY] });
      const delivery = await fixture.reserveOne();
      assert.equal(delivery.leaseUntilMs, undefined);
      assert.equal((await fixture.readKeys())[leaseSet][0]!.score, Infinity);

      fixture.now = 99_999_999_999;
      assert.deepEqual(await fixture.reserve(), []);
      assert.equal(await fixture.transport.requeueUnexpiring(fixture.queue), 1);
      assert.equal((await fixture.readKeys()).ready.length, 1);
    },
  );
}

testOnQueue(
  "a worker without leases gets due messages but recovers no expired reservation, zset",
  { layout: "zset", retryAfterMs: null },
  async (fixture) => {
    await fixture.writeKeys({
      reserved: [{ member: BODY_AFTER_ONE_ATTEMPT, score: 1 }],
      delayed: [{ member: SAMPLE_BODY, score: 1 }],
    });
    assert.equal(latinText((await fixture.reserveOne()).body), SAMPLE_BODY);
    const { ready, reserved } = await fixture.readKeys();
    // The new reservation equals the expired one, so only the ready list would show a recovery.
    assert.deepEqual(ready, []);
    assert.ok(
      reserved.some(({ member }) => member === BODY_AFTER_ONE_ATTEMPT),
      `the reserved set is ${JSON.stringify(reserved)}`,
    );
  },
);

// Contract: R93.
testOnQueue(
  "a message is recovered exactly when its lease expires, with one more attempt, zset",
  { layout: "zset" },
  async (fixture) => {
    await fixture.writeKeys({ ready: [SAMPLE_BODY] });
    await fixture.reserveOne();
    fixture.now = NOW + 89.999;
    assert.deepEqual(await fixture.reserve(), []);
    fixture.now = NOW + DEFAULT_LEASE_SECONDS;
    assert.equal(latinText((await fixture.reserveOne()).body), BODY_AFTER_ONE_ATTEMPT);
  },
);

// Contract: R49.
test(
  "a 7 s handler has its 3 s lease extended, so a Laravel worker never gets the message",
  async () => {
    const fixture = await Fixture.open(broker().port, { layout: "zset" });
    const laravelWorker = new StockWorker(fixture, -1);
    const seen = recorder();
    const clock = fakeClock(NOW * 1_000);
    const bq = new BabelQueue(
      redis({ url: broker().url, layout: "zset", retryAfterMs: 3_000 }),
      { queue: fixture.queue, deadLetter: true, onEvent: seen, clock },
    );
    const stop = new AbortController();
    try {
      let calls = 0;
      bq.handle("urn:babel:shop:paid", async () => {
        calls++;
        await clock.sleep(7_000);
      });
      await bq.publishRaw(fixture.queue, latin(SAMPLE_BODY));
      const run = bq.run({ signal: stop.signal });
      await eventually(() => calls === 1);

      // The Laravel worker polls every 200 ms while the handler runs.
      while (clock.elapsed() < 7_000) {
        // The worker extends at half of the lease, so more than a second is left afterwards.
        await eventually(async () =>
          (await fixture.readKeys()).reserved[0]!.score > fixture.now + 1
        );
        // Replies arrive in order, so after this call the worker has the reply to its extension.
        await bq.size();
        await clock.advance(200);
        fixture.now = clock.now() / 1_000;
        assert.equal(await laravelWorker.pop(), null, `Laravel got it at ${clock.elapsed()} ms`);
      }

      await seen.waitFor("handled");
      stop.abort();
      await run;
      assert.equal(calls, 1);
      assert.deepEqual((await fixture.readKeys()).reserved, []);
    } finally {
      stop.abort();
      await advanceUntilSettled(bq.close(), clock);
      await fixture.close();
    }
  },
  { ignore },
);
