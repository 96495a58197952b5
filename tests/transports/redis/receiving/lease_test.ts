/**
 * Leases on both layouts, beside workers that know nothing of them.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { fakeClock, recorder, settleOne } from "@bq/core/testing";
import { redis } from "@bq/redis";
import { latin, latinText } from "../../../fixtures/bytes.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../../fixtures/brokers/mod.ts";
import { BODY_AFTER_ONE_ATTEMPT, SAMPLE_BODY } from "../../../contract/vectors.ts";
import { advanceUntilSettled } from "../../../fixtures/client.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { Fixture } from "../fixture.ts";
import { StockWorker } from "../stock_laravel.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());
const NOW = 1_760_000_000;

for (const layout of ["legacy", "zset"] as const) {
  const place = layout === "zset" ? "reserved" : "deadlines";

  test(`extend() moves the score forward, never back, ${layout}`, async () => {
    const fixture = await Fixture.open(broker().port, { layout });
    try {
      await fixture.writeKeys({ ready: [SAMPLE_BODY] });
      const delivery = await fixture.reserveOne();
      assert.equal(delivery.leaseUntilMs, (NOW + 90) * 1_000);
      const subscription = await fixture.subscription();
      fixture.now = NOW + 45.5;
      assert.equal(await subscription.extend!(delivery), (NOW + 135) * 1_000);
      assert.equal((await fixture.readKeys())[place][0]!.score, NOW + 135);
      fixture.now = NOW - 3_600;
      assert.equal(await subscription.extend!(delivery), (NOW + 135) * 1_000);
      assert.equal((await fixture.readKeys())[place][0]!.score, NOW + 135);
    } finally {
      await fixture.close();
    }
  }, { ignore });

  test(`extend() does not restore a lost reservation, ${layout}`, async () => {
    const fixture = await Fixture.open(broker().port, { layout });
    try {
      await fixture.writeKeys({ ready: [SAMPLE_BODY] });
      const delivery = await fixture.reserveOne();
      fixture.now = NOW + 90;
      await fixture.migrate();
      const before = await fixture.readKeys();
      assert.equal(await (await fixture.subscription()).extend!(delivery), null);
      assert.deepEqual(await fixture.readKeys(), before);
      const settled = await settleOne(await fixture.subscription(), delivery, { kind: "ack" });
      assert.equal(settled, "expired");
      assert.deepEqual(await fixture.readKeys(), before);
    } finally {
      await fixture.close();
    }
  }, { ignore });

  test(
    `a delivery can be settled for a minute after its lease, and is then dropped, ${layout}`,
    async () => {
      const fixture = await Fixture.open(broker().port, { layout });
      const pass = (seconds: number): void => {
        fixture.now += seconds;
        fixture.skippedMs += seconds * 1_000;
      };
      try {
        await fixture.writeKeys({
          ready: [
            SAMPLE_BODY,
            SAMPLE_BODY.replace("paid", "sent"),
            SAMPLE_BODY.replace("paid", "lost"),
          ],
        });
        const [late, extended, forgotten] = await fixture.reserve(3);
        const subscription = await fixture.subscription();
        pass(100);
        assert.equal(await settleOne(subscription, late!, { kind: "ack" }), "settled");
        assert.equal(await subscription.extend!(extended!), (NOW + 190) * 1_000);
        pass(51);
        // The server still has both reservations, so this answer comes from the subscription.
        assert.equal(await settleOne(subscription, forgotten!, { kind: "ack" }), "expired");
        assert.equal(await settleOne(subscription, extended!, { kind: "ack" }), "settled");
        assert.equal((await fixture.readKeys())[place].length, 1);
        assert.equal((await fixture.reserve(3)).length, 1);
      } finally {
        await fixture.close();
      }
    },
    { ignore },
  );

  test(`a snapshot gives a message back long after its lease, ${layout}`, async () => {
    const fixture = await Fixture.open(broker().port, { layout });
    try {
      await fixture.writeKeys({ ready: [SAMPLE_BODY] });
      const { signal } = new AbortController();
      const options = { prefetch: 1, receiving: signal, lost: () => {}, snapshot: true };
      const snapshot = await fixture.transport.subscribe(fixture.queue, options);
      assert.equal((await snapshot.receive(1, 0)).length, 1);
      fixture.skippedMs = 3_600_000;
      await snapshot.close();
      assert.deepEqual((await fixture.readKeys())[place], []);
    } finally {
      await fixture.close();
    }
  }, { ignore });

  test(`a lease of a fraction of a second is a second, ${layout}`, async () => {
    const fixture = await Fixture.open(broker().port, { layout, retryAfterMs: 1_200 });
    try {
      await fixture.writeKeys({ ready: [SAMPLE_BODY] });
      assert.equal((await fixture.reserveOne()).leaseUntilMs, (NOW + 2) * 1_000);
    } finally {
      await fixture.close();
    }
  }, { ignore });

  test(
    `a closed subscription returns its unsettled messages at once, ${layout}`,
    async () => {
      const fixture = await Fixture.open(broker().port, { layout });
      try {
        await fixture.writeKeys({ ready: [SAMPLE_BODY] });
        await fixture.reserveOne();
        await (await fixture.subscription()).close();
        const { ready, processing, delayed, reserved } = await fixture.readKeys();
        assert.deepEqual([processing, reserved], [[], []]);
        assert.deepEqual([...ready, ...delayed.map(({ member }) => member)], [SAMPLE_BODY]);
      } finally {
        await fixture.close();
      }
    },
    { ignore },
  );

  test(`a worker without leases never recovers its own messages, ${layout}`, async () => {
    const fixture = await Fixture.open(broker().port, { layout, retryAfterMs: null });
    try {
      assert.equal(fixture.transport.capabilities.leases, false);
      await fixture.writeKeys({ ready: [SAMPLE_BODY] });
      const delivery = await fixture.reserveOne();
      assert.equal(delivery.leaseUntilMs, undefined);
      assert.equal((await fixture.readKeys())[place][0]!.score, Infinity);
      fixture.now = 99_999_999_999;
      assert.deepEqual(await fixture.reserve(), []);
      assert.equal(await fixture.transport.requeueUnexpiring(fixture.queue), 1);
      assert.equal((await fixture.readKeys()).ready.length, 1);
    } finally {
      await fixture.close();
    }
  }, { ignore });
}

test("a worker without leases recovers no reservation on the zset layout", async () => {
  const fixture = await Fixture.open(broker().port, { layout: "zset", retryAfterMs: null });
  try {
    await fixture.writeKeys({
      reserved: [{ member: BODY_AFTER_ONE_ATTEMPT, score: 1 }],
      delayed: [{ member: SAMPLE_BODY, score: 1 }],
    });
    assert.equal(latinText((await fixture.reserveOne()).body), SAMPLE_BODY);
    assert.ok(
      (await fixture.readKeys()).reserved.some(({ member }) => member === BODY_AFTER_ONE_ATTEMPT),
    );
  } finally {
    await fixture.close();
  }
}, { ignore });

// Contract: R93.
test("a recovered message has its lost delivery counted", async () => {
  const fixture = await Fixture.open(broker().port, { layout: "zset" });
  try {
    await fixture.writeKeys({ ready: [SAMPLE_BODY] });
    await fixture.reserveOne();
    fixture.now = NOW + 89.999;
    assert.deepEqual(await fixture.reserve(), []);
    fixture.now = NOW + 90;
    assert.equal(latinText((await fixture.reserveOne()).body), BODY_AFTER_ONE_ATTEMPT);
  } finally {
    await fixture.close();
  }
}, { ignore });

// Contract: R49.
test(
  "a handler longer than the reservation is not run twice beside a worker of Laravel",
  async () => {
    const fixture = await Fixture.open(broker().port, { layout: "zset" });
    const stock = new StockWorker(fixture, -1);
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
      while (clock.elapsed() < 7_000) {
        // The worker extends at half of the lease, so more than a second is left afterwards.
        await eventually(async () =>
          (await fixture.readKeys()).reserved[0]!.score > fixture.now + 1
        );
        // Replies arrive in order: the worker has the reply to its extension after this one.
        await bq.size();
        await clock.advance(200);
        fixture.now = clock.now() / 1_000;
        assert.equal(await stock.pop(), null);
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
