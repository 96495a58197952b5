/**
 * Tests how a subscription follows its worker's window (`consumer_size.ts`, `flow.ts` and
 * `hand_over.ts` in `transports/pulsar/receiving`).
 *
 * The _window_ is the number of unsettled messages that a worker wants, and grows while handlers
 * are quick. A _permit_ requests one message and cannot be withdrawn, so a window that shrinks
 * leaves a _surplus_. The subscription republishes that for other workers, or calls `recall` to
 * have its consumer replaced. A _fair_ worker shares its handlers evenly among tenants.
 *
 * `programs/native.ts` also runs these tests with the native client.
 *
 * @module
 */

import assert from "node:assert/strict";
import { SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually } from "../../../fixtures/harness.ts";
import { callAdminApi, topicPath } from "../peer.ts";
import { it } from "../shared_broker.ts";

/** The number of messages that are handled immediately, so that the window grows. */
const QUICK_COUNT = 200;
/** The number of messages that follow, at which the worker blocks or pauses. */
const SLOW_COUNT = 100;
/** A fair worker has 4 permits for its prefetch, 8 spare permits, and a receiver queue of 4. */
const MAX_KEPT_BY_FAIR_WORKER = 16;

function numberedMessages(
  count: number,
  keyCount?: number,
): { message: string; data: object; key?: string }[] {
  return Array.from(
    { length: count },
    (_, n) => ({ message: SAMPLE_URN, data: { n }, ...(keyCount && { key: `${n % keyCount}` }) }),
  );
}

it("the window grows for quick handlers, and another worker gets the surplus while slow handlers still run", async (fixture) => {
  const latch = Promise.withResolvers<void>();
  fixture.onClose(() => Promise.resolve(latch.resolve()));
  await fixture.createSubscription();
  const first = fixture.client();
  const second = fixture.client();
  const runs: string[] = [];
  let widestWindow = 0;
  let handledBySecond = 0;
  first.bq.handle(SAMPLE_URN, ({ n }, { attempt }) => {
    runs.push(`message ${n}, attempt ${attempt}`);
    widestWindow = Math.max(widestWindow, first.bq.health().queues[0]!.window ?? 0);
    return (n as number) < QUICK_COUNT ? undefined : latch.promise;
  });
  second.bq.handle(SAMPLE_URN, ({ n }, { attempt }) => {
    handledBySecond++;
    runs.push(`message ${n}, attempt ${attempt}`);
  });

  // The first worker handles the quick messages, and then both of its handlers block.
  await first.bq.publishMany(numberedMessages(QUICK_COUNT + SLOW_COUNT));
  void first.bq.run({ concurrency: 2 });
  await eventually(() => runs.length === QUICK_COUNT + 2);
  assert.ok(widestWindow > 10, `the window was ${widestWindow}`);

  void second.bq.run({ concurrency: 2 });
  // The first worker keeps its two running messages and its receiver queue, which takes up to 64
  // messages on the native client. Both bounds include a margin.
  const maxKeptByFirst = fixture.address.url?.startsWith("ws") ? 6 : 70;
  await eventually(() =>
    assert.ok(
      handledBySecond >= SLOW_COUNT - maxKeptByFirst,
      `${handledBySecond} were passed on`,
    )
  );
  latch.resolve();
  await fixture.holds(fixture.queue, 0);
  assert.deepEqual(
    runs.toSorted(),
    Array.from({ length: QUICK_COUNT + SLOW_COUNT }, (_, n) => `message ${n}, attempt 1`).sort(),
  );
});

const ORDERED_WORKERS = [
  { subscriptionType: "KeyShared", concurrency: 3 },
  { subscriptionType: "Shared", concurrency: { max: 3, perKey: 1 } },
  { subscriptionType: "Shared", concurrency: 1 },
] as const;

for (const { subscriptionType, concurrency } of ORDERED_WORKERS) {
  it(`${subscriptionType}, concurrency ${JSON.stringify(concurrency)}: pause() with a grown window keeps each key's order, and costs no attempt`, async (fixture) => {
    const keyCount = concurrency === 1 ? 1 : 7;
    const { bq } = fixture.client({ concurrency }, { subscriptionType });
    const latch = Promise.withResolvers<void>();
    const runs: { n: number; attempt: number }[] = [];
    bq.handle(SAMPLE_URN, ({ n }, { attempt }) => {
      runs.push({ n: n as number, attempt });
      if (n !== QUICK_COUNT) return;
      bq.pause();
      return latch.promise;
    });
    await fixture.createSubscription();
    await bq.publishMany(numberedMessages(QUICK_COUNT + SLOW_COUNT, keyCount));
    void bq.run();
    const isPausedWithInFlight = (count: number) => () =>
      runs.some(({ n }) => n === QUICK_COUNT) && bq.health().queues[0]!.inFlight === count;
    // With several slots, a pause keeps its messages until the ordered handlers have finished.
    if (concurrency !== 1) latch.resolve();
    await eventually(isPausedWithInFlight(concurrency === 1 ? 1 : 0))
      .finally(() => {
        bq.resume();
        latch.resolve();
      });

    await eventually(() => runs.length >= QUICK_COUNT + SLOW_COUNT);
    await fixture.holds(fixture.queue, 0);
    const sortByKey = (all: typeof runs): typeof runs =>
      all.toSorted((a, b) => a.n % keyCount - b.n % keyCount);
    assert.deepEqual(
      sortByKey(runs),
      sortByKey(Array.from({ length: QUICK_COUNT + SLOW_COUNT }, (_, n) => ({ n, attempt: 1 }))),
    );
  });
}

it("resize() calls recall only if the outstanding permits far exceed the new window", async (fixture) => {
  let recalls = 0;
  const subscription = await (await fixture.transport()).subscribe(fixture.queue, {
    prefetch: 1,
    window: 100,
    keepsOrder: true,
    receiving: new AbortController().signal,
    lost: () => {},
    recall: () => void recalls++,
  });
  // This leaves 100 permits outstanding. A consumer may have up to 2 * window + 8.
  assert.deepEqual(await subscription.receive(100, 1), []);
  subscription.resize!(60);
  assert.equal(recalls, 0);
  subscription.resize!(1);
  assert.equal(recalls, 1);
});

it("a worker with concurrency 1 keeps a key's order through bursts of messages and repeated pauses", async (fixture) => {
  const { bq } = fixture.client({ concurrency: 1 }, { subscriptionType: "KeyShared" });
  const runs: number[] = [];
  const all = numberedMessages(10 * QUICK_COUNT, 1);
  bq.handle(SAMPLE_URN, ({ n }) => {
    runs.push(n as number);
    if (runs.length % (2 * QUICK_COUNT) > 0) return;
    bq.pause();
    bq.resume();
  });
  await fixture.createSubscription();
  await bq.publishMany(all);
  void bq.run();
  await eventually(() => runs.length >= all.length, { timeoutMs: 120_000 });
  assert.deepEqual(runs, all.map((_, n) => n));
});

it("a fair worker that stops calling receive() leaves most of a backlog to other workers", async (fixture) => {
  const transport = await fixture.transport();
  const { signal: receiving } = new AbortController();
  let recalls = 0;
  const options = { prefetch: 4, fair: true, mayWait: true, recall: () => void recalls++ };
  const fair = await transport.subscribe(fixture.queue, { ...options, receiving, lost() {} });
  fair.resize!(504);
  assert.deepEqual(await fair.receive(250, 1), []);
  await fixture.client().bq.publishMany(numberedMessages(100));
  fair.resize!(1);
  assert.equal(recalls, 0);

  const other = await fixture.subscribe(transport);
  let count = 0;
  await eventually(async () => {
    count += (await other.receive(100, 250)).length;
    assert.ok(count >= 100 - MAX_KEPT_BY_FAIR_WORKER, `the other worker got ${count} messages`);
  });
});

const FAIR_WORKER_STATES = [
  { state: "is busy", stopsReceiving: false },
  { state: "has stopped receiving", stopsReceiving: true },
];

for (const { state, stopsReceiving } of FAIR_WORKER_STATES) {
  it(`a fair worker sends more permits during a backlog, and republishes the surplus when it ${state}`, async (fixture) => {
    const transport = await fixture.transport();
    const { bq } = fixture.client();
    const stopping = new AbortController();
    let recalls = 0;
    const fair = await transport.subscribe(fixture.queue, {
      prefetch: 4,
      fair: true,
      mayWait: true,
      keepsOrder: true,
      receiving: stopping.signal,
      recall: () => void recalls++,
      lost() {},
    });
    fair.resize!(504);
    // Each arrival raises the permit limit by one, up to 128 extra permits.
    await bq.publishMany(numberedMessages(150));
    let count = 0;
    while (count < 150) count += (await fair.receive(250, 30_000)).length;
    // This leaves all permits outstanding, as when another worker has taken the rest.
    assert.deepEqual(await fair.receive(250, 1), []);
    fair.resize!(1);
    assert.equal(recalls, 0);
    if (stopsReceiving) stopping.abort();

    await bq.publishMany(numberedMessages(100));
    await eventually(async () => {
      const { ready, inFlight } = await transport.size(fixture.queue, { cheap: true });
      assert.equal(ready + inFlight, 250);
      assert.ok(ready >= 100 - MAX_KEPT_BY_FAIR_WORKER, `${ready} messages are ready`);
      const stats = await callAdminApi(fixture.place, "GET", `${topicPath(fixture.queue)}/stats`);
      // The test has published 150 + 100 messages, so any further ones are republished copies.
      const { msgInCounter } = JSON.parse(stats);
      assert.ok(msgInCounter > 250, `the topic got ${msgInCounter} messages, so none was a copy`);
    });
  });
}
