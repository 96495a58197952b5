/**
 * Tests how the memory transport receives (`subscription.ts` and `queue.ts` in
 * `transports/memory/`): order, delays, waits and snapshots.
 *
 * A received message has a _lease_, and is redelivered when that expires. A _snapshot_ subscription
 * delivers only the messages that were ready when it began. `clock.pending` is the number of
 * running timers.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { MemoryStore } from "@bq/core";
import { fakeClock } from "@bq/core/testing";
import { settleOne } from "../../../features/testing/settle_one.ts";
import { bodyText } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { assertReceives, memoryFixture, QUEUE } from "./fixture.ts";

// Contract: C179, M1.
test("memory: receive() returns messages in publish order, up to the requested number", async () => {
  const { put, subscribe } = await memoryFixture();
  await put(["a", "b", "c"]);
  await put(["d"]);
  const subscription = await subscribe();
  await assertReceives(subscription, ["a", "b"], 2);
  await assertReceives(subscription, ["c", "d"], 5);
  await assertReceives(subscription, []);
});

test("memory: thousands of messages keep their order across batches of different sizes", async () => {
  const { put, subscribe } = await memoryFixture();
  const subscription = await subscribe();
  const name = (n: number): string => `message ${n}`;
  let published = 0;
  let received = 0;
  // The queue grows and shrinks, first in small batches and then in large ones.
  const phases = [
    { publishSize: 7, receiveSize: 3 },
    { publishSize: 1, receiveSize: 5 },
    { publishSize: 700, receiveSize: 300 },
    { publishSize: 100, receiveSize: 500 },
  ];
  for (const { publishSize, receiveSize } of phases) {
    for (let round = 0; round < 6; round++) {
      const texts = Array.from({ length: publishSize }, () => name(published++));
      await put(texts);
      const count = Math.min(receiveSize, published - received);
      const expected = Array.from({ length: count }, () => name(received++));
      for (const delivery of await assertReceives(subscription, expected, count)) {
        await settleOne(subscription, delivery, { kind: "ack" });
      }
    }
  }
  await assertReceives(
    subscription,
    Array.from({ length: published - received }, () => name(received++)),
    published,
  );
  await assertReceives(subscription, []);
});

test("memory: a delayed message is delivered when it is due, and not a millisecond sooner", async () => {
  const { clock, put, subscribe } = await memoryFixture();
  await put(["late"], { delayMs: 5_000 });
  await put(["later"], { delayMs: 6_000 });
  await put(["now"]);
  const subscription = await subscribe();
  await assertReceives(subscription, ["now"]);
  await clock.advance(4_999);
  await assertReceives(subscription, []);
  await clock.advance(1);
  await assertReceives(subscription, ["late"]);
  await clock.advance(1_000);
  await assertReceives(subscription, ["later"]);
});

test("memory: overdue messages are delivered in order of their due times", async () => {
  const { clock, put, subscribe } = await memoryFixture();
  await put(["c"], { delayMs: 30 });
  await put(["a"], { delayMs: 10 });
  await put(["b"], { delayMs: 20 });
  await put(["b2"], { delayMs: 20 });
  const subscription = await subscribe();
  await clock.advance(100);
  await put(["published after them"]);
  await assertReceives(subscription, ["a", "b", "b2", "c", "published after them"]);
});

test("memory: a waiting receive() is woken by a publish, by a due message and by an expired lease", async () => {
  const { clock, put, subscribe } = await memoryFixture({ leaseMs: 30_000 });
  const subscription = await subscribe();
  const other = await subscribe();

  const first = subscription.receive(1, 600_000);
  await clock.advance(0);
  assert.equal(clock.pending, 1);
  await put(["published"]);
  assert.deepEqual((await first).map(bodyText), ["published"]);
  assert.equal(clock.pending, 0);

  const second = other.receive(1, 600_000);
  await clock.advance(0);
  assert.equal(clock.pending, 1);
  await put(["delayed"], { delayMs: 1_000 });
  await clock.advance(1_000);
  assert.deepEqual((await second).map(bodyText), ["delayed"]);

  // The first message was never settled, and 1 s of its 30 s lease has passed.
  const third = subscription.receive(1, 600_000);
  await clock.advance(29_000);
  assert.deepEqual((await third).map(bodyText), ["published"]);
  assert.equal(clock.pending, 0);
});

test("memory: a waiting receive() gets a message that a competing receive() took, once that lease expires", async () => {
  const { clock, put, subscribe, transport } = await memoryFixture({ leaseMs: 1_000 });
  const competitor = await subscribe();
  const subscription = await subscribe();
  await put(["message"]);
  const [leased] = await assertReceives(competitor, ["message"]);
  await settleOne(competitor, leased!, { kind: "release", delayMs: 500 });
  const waiting = subscription.receive(1, 600_000);
  await clock.advance(499);

  // Two receives compete for the message as it becomes due, and only one gets it.
  const advancing = clock.advance(1);
  const competing = competitor.receive(1, 600_000);
  await advancing;
  const first = await Promise.race([competing, waiting]);
  assert.deepEqual(first.map(bodyText), ["message"]);
  assert.equal((await transport.size(QUEUE)).inFlight, 1);

  // The winner's lease expires, so the other receive gets the message too.
  await clock.advance(1_000);
  assert.deepEqual((await competing).map(bodyText), ["message"]);
  assert.deepEqual((await waiting).map(bodyText), ["message"]);
});

test("memory: a waiting receive() does not restart its timer for messages that are due after its timeout", async () => {
  const clock = fakeClock();
  let sleeps = 0;
  const { put, subscribe } = await memoryFixture({}, {
    ...clock,
    sleep: (ms, signal) => {
      sleeps++;
      return clock.sleep(ms, signal);
    },
  });
  const waiting = (await subscribe()).receive(1, 1_000);
  await clock.advance(0);
  for (let n = 0; n < 5; n++) await put([`${n}`], { delayMs: 1_001 });
  await clock.advance(1_000);
  assert.deepEqual(await waiting, []);
  assert.equal(sleeps, 1);
});

// Contract: G54, M1.
test("memory: receive() returns no messages at its timeout, and leaves no timer", async () => {
  const { clock, subscribe } = await memoryFixture();
  const subscription = await subscribe();
  const waiting = subscription.receive(1, 1_000);
  await clock.advance(999);
  assert.equal(clock.pending, 1);
  await clock.advance(1);
  assert.deepEqual(await waiting, []);
  assert.equal(clock.pending, 0);
});

for (
  const stopCall of ["receiving.abort()", "subscription.close()", "transport.close()"] as const
) {
  test(`memory: ${stopCall} resolves a waiting receive(), and leaves no timer, listener or waiter`, async () => {
    const store = new MemoryStore();
    const { clock, subscribe, transport, receiving } = await memoryFixture({ store });
    let waiters = 0;
    const queue = store.queue(QUEUE);
    const { addWaiter, deleteWaiter } = queue;
    Object.assign(queue, {
      addWaiter: (...args: Parameters<typeof addWaiter>) => {
        waiters++;
        return addWaiter.apply(queue, args);
      },
      deleteWaiter: (...args: Parameters<typeof addWaiter>) => {
        waiters--;
        return deleteWaiter.apply(queue, args);
      },
    });
    let listeners = 0;
    const { signal } = receiving;
    const add = signal.addEventListener.bind(signal);
    const remove = signal.removeEventListener.bind(signal);
    Object.assign(signal, {
      addEventListener: (...args: Parameters<typeof add>) => {
        listeners++;
        add(...args);
      },
      removeEventListener: (...args: Parameters<typeof remove>) => {
        listeners--;
        remove(...args);
      },
    });
    const resources = () => ({ timers: clock.pending, listeners, waiters });

    const subscription = await subscribe();
    const waiting = subscription.receive(1, 600_000);
    await clock.advance(0);
    assert.deepEqual(resources(), { timers: 1, listeners: 1, waiters: 1 });

    if (stopCall === "receiving.abort()") receiving.abort();
    else if (stopCall === "subscription.close()") await subscription.close();
    else await transport.close();
    assert.deepEqual(await waiting, []);
    assert.deepEqual(resources(), { timers: 0, listeners: 0, waiters: 0 });
  });
}

test("memory: after the receiving signal aborts, receive() returns nothing, but settle() and extend() still work", async () => {
  const { put, subscribe, receiving, transport } = await memoryFixture();
  const subscription = await subscribe();
  await put(["a", "b"]);
  const [a] = await assertReceives(subscription, ["a"], 1);
  receiving.abort();
  await assertReceives(subscription, []);
  assert.notEqual(await subscription.extend!(a!), null);
  assert.equal(await settleOne(subscription, a!, { kind: "ack" }), "settled");
  assert.deepEqual(await transport.size(QUEUE), { ready: 1, delayed: 0, inFlight: 0 });
});

test("memory: a snapshot stops after its initial messages, even if they are requeued", async () => {
  const { put, subscribe, transport } = await memoryFixture();
  await put(["a", "b"]);
  await put(["not due"], { delayMs: 1 });
  const snapshot = await subscribe({ snapshot: true });
  await put(["c"]);
  const [a, b] = await assertReceives(snapshot, ["a", "b"]);
  await settleOne(snapshot, a!, { kind: "return" });
  await settleOne(snapshot, b!, { kind: "release", delayMs: 0 });
  assert.deepEqual(await snapshot.receive(10, 600_000), []);
  await snapshot.close();
  assert.deepEqual(await transport.size(QUEUE), { ready: 3, delayed: 1, inFlight: 0 });
});

test("memory: a snapshot does not deliver a newer message in place of one that another subscription took", async () => {
  const { put, subscribe } = await memoryFixture();
  await put(["a", "b"]);
  const snapshot = await subscribe({ snapshot: true });
  await put(["c"]);
  await assertReceives(await subscribe(), ["a"], 1);
  await assertReceives(snapshot, ["b"]);
  await assertReceives(snapshot, []);
});

test("memory: setting the wall clock back or forward does not change the length of a delay or a lease", async () => {
  const clock = fakeClock();
  let aheadMs = 0;
  const { put, subscribe } = await memoryFixture({ leaseMs: 2_000 }, {
    ...clock,
    now: () => clock.now() + aheadMs,
  });
  await put(["delayed"], { delayMs: 1_000 });
  const subscription = await subscribe();

  // The wall clock jumps an hour ahead and then an hour behind. The delay still takes 1 s.
  aheadMs = 3_600_000;
  await assertReceives(subscription, []);
  aheadMs = -3_600_000;
  await clock.advance(1_000);
  const [delivery] = await assertReceives(subscription, ["delayed"]);
  assert.equal(delivery!.leaseUntilMs, clock.now() + aheadMs + 2_000);

  // The extended lease is reported in wall-clock time, and still lasts 2 s.
  aheadMs = 3_600_000;
  assert.equal(await subscription.extend!(delivery!), clock.now() + aheadMs + 2_000);
  await clock.advance(1_999);
  await assertReceives(subscription, []);
  await clock.advance(1);
  await assertReceives(subscription, ["delayed"]);
});
