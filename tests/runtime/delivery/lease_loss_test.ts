/**
 * Tests each way in which a worker can lose a lease (`runtime/delivery/lease.ts`).
 *
 * A _lease_ is the time for which the broker reserves a message for one worker. `withLeaseWorker`
 * gives leases of 10 s, which the worker first tries to extend after 5 s.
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

/**
 * Asserts that one lease was lost because of `cause`, and that its handler was aborted. Then lets
 * the handler return, and asserts that the message is not settled.
 */
async function assertLeaseLost(fixture: LeaseFixture, cause?: Error): Promise<void> {
  const { bq, transport, clock, seen, signals, finish } = fixture;
  assert.deepEqual(seen.of("leaseLost").map(({ error }) => error), [cause]);
  const reason: unknown = signals[0]?.reason;
  assert.ok(reason instanceof BabelQueueError, `the abort reason is ${reason}`);
  assert.equal(reason.code, "lease_lost");
  assert.equal(reason.cause, cause);
  assert.match(reason.message, /^Lost the lease on message '6f1c2a3e-.*' from 'shop'$/);
  assert.equal(bq.health().queues[0]?.inFlight, 0);
  finish();
  await clock.advance(60_000);
  assert.deepEqual(transport.settled, []);
  assert.equal(seen.of("lateResult").length, 1);
  assert.equal(seen.of("handled").length, 0);
}

test("a lease that cannot be extended is lost when it expires", async () => {
  await withLeaseWorker({ leaseMs: 10_000, extends: false }, async (fixture) => {
    const { transport, clock, seen, signals } = fixture;
    transport.put("shop");
    await clock.advance(9_999);
    assert.equal(signals[0]?.aborted, false);
    assert.equal(seen.of("leaseLost").length, 0);
    await clock.advance(1);
    await assertLeaseLost(fixture);
  });
});

test("a lease is lost as soon as extend() returns null", async () => {
  await withLeaseWorker({}, async (fixture) => {
    const { transport, clock } = fixture;
    transport.script.extend = () => Promise.resolve(null);
    transport.put("shop");
    await clock.advance(5_000);
    assert.equal(transport.extended.length, 1);
    await assertLeaseLost(fixture);
  });
});

test("a lease is lost when the transport calls lost(), with the first call's cause", async () => {
  const cause = new Error("partition revoked");
  await withLeaseWorker({}, async (fixture) => {
    const { transport, clock } = fixture;
    const delivery = transport.put("shop");
    await clock.advance(1_234);
    transport.subscriptions[0]!.lost(delivery, cause);
    // A second report changes nothing.
    transport.subscriptions[0]!.lost(delivery, new Error("again"));
    await assertLeaseLost(fixture, cause);
  });
});

test("if extend() hangs, the lease is lost when it expires", async () => {
  await withLeaseWorker({}, async (fixture) => {
    const { transport, clock, seen } = fixture;
    transport.script.extend = () => hangForever();
    transport.put("shop");
    await clock.advance(9_999);
    assert.equal(seen.of("leaseLost").length, 0);
    await clock.advance(1);
    assert.equal(transport.extended.length, 1);
    await assertLeaseLost(fixture);
  });
});

test("if extend() keeps failing, the lease is lost when it expires and no sooner", async () => {
  await withLeaseWorker({}, async (fixture) => {
    const { transport, clock, seen } = fixture;
    const failure = new Error("reset by peer");
    transport.script.extend = () => Promise.reject(failure);
    transport.put("shop");
    await clock.advance(9_999);
    assert.equal(seen.of("leaseLost").length, 0);
    // The wait between calls halves from 5 s, but not below 20 ms. The bound includes a margin.
    assert.ok(transport.extended.length < 15, `${transport.extended.length} calls of extend()`);
    await clock.advance(1);
    await assertLeaseLost(fixture, failure);
  });
});

test("losing a lease frees the slot, and only the message's next delivery is settled", async () => {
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
    assert.equal(transport.settled.length, 1);
    assert.equal(transport.settled[0]?.delivery, second);
    assert.equal(seen.of("lateResult").length, 1);
  });
});

test("a message whose lease is already revoked or expired on arrival reaches no handler", async () => {
  await withLeaseWorker({}, async ({ transport, clock, signals, seen }) => {
    // The worker does not read this queue. The scripted receive delivers both messages instead.
    const revoked = transport.put("elsewhere");
    transport.subscriptions[0]!.lost(revoked, new Error("revoked"));
    const expired = transport.put("elsewhere", DEFAULT_BODY, { leaseUntilMs: clock.now() - 1 });
    transport.script.receive = () => {
      delete transport.script.receive;
      return Promise.resolve([revoked, expired]);
    };
    await clock.advance(1_000);
    await clock.advance(1_000);
    assert.equal(signals.length, 0);
    assert.equal(transport.settled.length, 0);
    assert.equal(seen.of("leaseLost").length, 2);
  });
});

test("lost() is ignored during and after the message's settlement", async () => {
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
    assert.deepEqual(transport.settlements, ["ack"]);
    assert.equal(seen.of("leaseLost").length, 0);
    assert.equal(signals[0]?.aborted, false);
  });
});

test("the memory transport redelivers a message whose lease expired, and only the new delivery settles it", async () => {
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
    // The memory transport's default lease is 30 s.
    await clock.advance(29_999);
    assert.deepEqual(attempts, [1]);
    await clock.advance(1_001);
    // The redelivery does not count as another attempt.
    assert.deepEqual(attempts, [1, 1]);
    first.open();
    await clock.advance(0);
    assert.equal(seen.of("handled").length, 1);
    assert.equal(seen.of("lateResult").length, 1);
    assert.deepEqual(await transport.size("shop"), { ready: 0, delayed: 0, inFlight: 0 });
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  });
});
