/**
 * Tests each way to lose a lease.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueueError } from "@bq/core";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import {
  advanceUntilSettled,
  DEFAULT_BODY,
  latch,
  URN,
  withClient,
} from "../../fixtures/client.ts";
import { type LeaseFixture, withLeaseWorker } from "./lease.ts";
import { hangForever } from "../scripted.ts";

/** Asserts that a message was lost, once, and that nothing was or will be settled. */
async function lostFor(fixture: LeaseFixture, cause?: Error): Promise<void> {
  const { bq, transport, clock, seen, signals, finish } = fixture;
  assert.deepEqual(seen.of("leaseLost").map(({ error }) => error), [cause]);
  const reason: unknown = signals[0]?.reason;
  assert.ok(reason instanceof BabelQueueError);
  assert.deepEqual([reason.code, reason.cause], ["lease_lost", cause]);
  assert.match(reason.message, /^Lost the lease on message '6f1c2a3e-.*' from 'shop'$/);
  assert.equal(bq.health().queues[0]?.inFlight, 0);
  finish();
  await clock.advance(60_000);
  assert.deepEqual(transport.settled, []);
  assert.deepEqual([seen.of("lateResult").length, seen.of("handled").length], [1, 0]);
}

test("a lease that cannot be extended is lost when it ends", async () => {
  await withLeaseWorker({ leaseMs: 10_000, extends: false }, async (fixture) => {
    const { transport, clock, seen, signals } = fixture;
    transport.put("shop");
    await clock.advance(9_999);
    assert.deepEqual([signals[0]?.aborted, seen.of("leaseLost").length], [false, 0]);
    await clock.advance(1);
    await lostFor(fixture);
  });
});

test("a lease is lost when extend() gives null", async () => {
  await withLeaseWorker({}, async (fixture) => {
    const { transport, clock } = fixture;
    transport.script.extend = () => Promise.resolve(null);
    transport.put("shop");
    await clock.advance(5_000);
    assert.equal(transport.extended.length, 1);
    await lostFor(fixture);
  });
});

test("a lease is lost when the transport says so", async () => {
  const cause = new Error("partition revoked");
  await withLeaseWorker({}, async (fixture) => {
    const { transport, clock } = fixture;
    const delivery = transport.put("shop");
    await clock.advance(1_234);
    transport.subscriptions[0]!.lost(delivery, cause);
    // A second report changes nothing.
    transport.subscriptions[0]!.lost(delivery, new Error("again"));
    await lostFor(fixture, cause);
  });
});

test("a lease is lost at its end when extend() never answers", async () => {
  await withLeaseWorker({}, async (fixture) => {
    const { transport, clock, seen } = fixture;
    transport.script.extend = () => hangForever();
    transport.put("shop");
    await clock.advance(9_999);
    assert.equal(seen.of("leaseLost").length, 0);
    await clock.advance(1);
    assert.equal(transport.extended.length, 1);
    await lostFor(fixture);
  });
});

test("extend() that fails to the end loses the lease then, not sooner", async () => {
  await withLeaseWorker({}, async (fixture) => {
    const { transport, clock, seen } = fixture;
    const failure = new Error("reset by peer");
    transport.script.extend = () => Promise.reject(failure);
    transport.put("shop");
    await clock.advance(9_999);
    assert.equal(seen.of("leaseLost").length, 0);
    // At most one try every 20 ms at the end, not a storm.
    assert.ok(transport.extended.length < 15, `${transport.extended.length}`);
    await clock.advance(1);
    await lostFor(fixture, failure);
  });
});

test("a message whose lease was lost frees its slot, and its next delivery is another one", async () => {
  await withLeaseWorker({}, async ({ transport, clock, signals, finish, seen }) => {
    const first = transport.put("shop");
    await clock.advance(0);
    transport.subscriptions[0]!.lost(first, new Error("gone"));
    await clock.advance(0);
    const second = transport.put("shop");
    await clock.advance(0);
    assert.deepEqual(signals.map(({ aborted }) => aborted), [true, false]);
    finish();
    await clock.advance(0);
    assert.deepEqual(transport.settled.map(({ delivery }) => delivery === second), [true]);
    assert.equal(seen.of("lateResult").length, 1);
  });
});

test("a message that is lost before it was received, or that comes too late, meets no handler", async () => {
  await withLeaseWorker({}, async ({ transport, clock, signals, seen }) => {
    const early = transport.put("elsewhere");
    transport.subscriptions[0]!.lost(early, new Error("revoked"));
    const stale = transport.put("elsewhere", DEFAULT_BODY, { leaseUntilMs: clock.now() - 1 });
    transport.script.receive = () => {
      delete transport.script.receive;
      return Promise.resolve([early, stale]);
    };
    await clock.advance(1_000);
    await clock.advance(1_000);
    assert.deepEqual([signals.length, transport.settled.length], [0, 0]);
    assert.equal(seen.of("leaseLost").length, 2);
  });
});

test("a report of a loss after the settle was issued changes nothing", async () => {
  await withLeaseWorker({}, async ({ transport, clock, finish, seen, signals }) => {
    const settling = latch();
    transport.script.settle = () => settling.opened.then(() => "settled");
    const delivery = transport.put("shop");
    await clock.advance(0);
    finish();
    await clock.advance(0);
    transport.subscriptions[0]!.lost(delivery, new Error("gone"));
    settling.open();
    await clock.advance(0);
    transport.subscriptions[0]!.lost(delivery, new Error("gone"));
    assert.deepEqual([transport.settlements, seen.of("leaseLost").length], [["ack"], 0]);
    assert.equal(signals[0]?.aborted, false);
  });
});

test("on memory a message whose lease ran out is handled again, and only its new owner settles it", async () => {
  await withClient({}, async ({ bq, transport, clock, seen }) => {
    const first = latch();
    const attempts: number[] = [];
    bq.handle(URN, (_, ctx) => {
      attempts.push(ctx.attempt);
      return attempts.length === 1 ? first.opened : undefined;
    });
    const subscribe = transport.subscribe.bind(transport);
    transport.subscribe = async (queue, options) => {
      const subscription = await subscribe(queue, options);
      subscription.extend = () => Promise.reject(new Error("cannot be reached"));
      return subscription;
    };
    await bq.publishRaw("shop", bytes(DEFAULT_BODY));
    const running = bq.run();
    await clock.advance(29_999);
    assert.deepEqual(attempts, [1]);
    await clock.advance(1_001);
    assert.deepEqual(attempts, [1, 1]);
    first.open();
    await clock.advance(0);
    assert.deepEqual([seen.of("handled").length, seen.of("lateResult").length], [1, 1]);
    assert.deepEqual(await transport.size("shop"), { ready: 0, delayed: 0, inFlight: 0 });
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  });
});
