/**
 * The open window: what it takes ahead goes back uncounted and in order, and reaches other workers.
 *
 * @module
 */

import assert from "node:assert/strict";
import { SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually } from "../../../fixtures/harness.ts";
import { callAdminApi, topicPath } from "../peer.ts";
import { it } from "../shared_broker.ts";

const [QUICK, SLOW] = [200, 100];

function numbered(count: number, keys?: number): { message: string; data: object; key?: string }[] {
  return Array.from(
    { length: count },
    (_, n) => ({ message: SAMPLE_URN, data: { n }, ...(keys && { key: `${n % keys}` }) }),
  );
}

it("the window opens for quick handlers, and its surplus reaches another worker while slow ones still run", async (fixture) => {
  const latch = Promise.withResolvers<void>();
  fixture.onClose(() => Promise.resolve(latch.resolve()));
  await fixture.createSubscription();
  const [first, second] = [fixture.client(), fixture.client()];
  const runs: string[] = [];
  let [widest, taken] = [0, 0];
  first.bq.handle(SAMPLE_URN, ({ n }, { attempt }) => {
    runs.push(`${n} ${attempt}`);
    widest = Math.max(widest, first.bq.health().queues[0]!.window ?? 0);
    return (n as number) < QUICK ? undefined : latch.promise;
  });
  second.bq.handle(
    SAMPLE_URN,
    ({ n }, { attempt }) => void (taken++, runs.push(`${n} ${attempt}`)),
  );
  await first.bq.publishMany(numbered(QUICK + SLOW));
  void first.bq.run({ concurrency: 2 });
  await eventually(() => runs.length === QUICK + 2);
  assert.ok(widest > 10, `the window was ${widest}`);
  void second.bq.run({ concurrency: 2 });
  // Two run, and the receiver queue of the first worker has a few.
  await eventually(() =>
    assert.ok(
      taken >= SLOW - (fixture.address.url?.startsWith("ws") ? 6 : 70),
      `${taken} were passed on`,
    )
  );
  latch.resolve();
  await fixture.holds(fixture.queue, 0);
  assert.deepEqual(
    runs.toSorted(),
    Array.from({ length: QUICK + SLOW }, (_, n) => `${n} 1`).sort(),
  );
});

for (
  const [subscriptionType, concurrency] of [["KeyShared", 3], ["Shared", { max: 3, perKey: 1 }], [
    "Shared",
    1,
  ]] as const
) {
  it(`${subscriptionType}, concurrency ${JSON.stringify(concurrency)}: a pause with an open window keeps order and count`, async (fixture) => {
    const keys = concurrency === 1 ? 1 : 7;
    const { bq } = fixture.client({ concurrency }, { subscriptionType });
    const latch = Promise.withResolvers<void>();
    const runs: (readonly [number, number])[] = [];
    bq.handle(SAMPLE_URN, ({ n }, { attempt }) => {
      runs.push([n as number, attempt]);
      if (n !== QUICK) return;
      bq.pause();
      return latch.promise;
    });
    await fixture.createSubscription();
    await bq.publishMany(numbered(QUICK + SLOW, keys));
    void bq.run();
    const hasOnly = (count: number) => () =>
      runs.some(([n]) => n === QUICK) && bq.health().queues[0]!.inFlight === count;
    // With several slots, a pause keeps its messages until the ordered handlers have ended.
    if (concurrency !== 1) latch.resolve();
    await eventually(hasOnly(concurrency === 1 ? 1 : 0))
      .finally(() => (bq.resume(), latch.resolve()));
    await eventually(() => runs.length >= QUICK + SLOW);
    await fixture.holds(fixture.queue, 0);
    const byKey = (all: typeof runs): typeof runs =>
      all.toSorted(([a], [b]) => a % keys - b % keys);
    assert.deepEqual(byKey(runs), byKey(Array.from({ length: QUICK + SLOW }, (_, n) => [n, 1])));
  });
}

it("permits that a smaller window no longer covers end with their consumer", async (fixture) => {
  let recalls = 0;
  const subscription = await (await fixture.transport()).subscribe(fixture.queue, {
    prefetch: 1,
    window: 100,
    keepsOrder: true,
    receiving: new AbortController().signal,
    lost: () => {},
    recall: () => void recalls++,
  });
  assert.deepEqual(await subscription.receive(100, 1), []);
  subscription.resize!(60);
  assert.equal(recalls, 0);
  subscription.resize!(1);
  assert.equal(recalls, 1);
});

it("one handler keeps the order of a key through bursts of frames and many pauses", async (fixture) => {
  const { bq } = fixture.client({ concurrency: 1 }, { subscriptionType: "KeyShared" });
  const runs: number[] = [];
  const all = numbered(10 * QUICK, 1);
  bq.handle(SAMPLE_URN, ({ n }) => {
    if (runs.push(n as number) % (2 * QUICK) > 0) return;
    bq.pause();
    bq.resume();
  });
  await fixture.createSubscription();
  await bq.publishMany(all);
  void bq.run();
  await eventually(() => runs.length >= all.length, { timeoutMs: 120_000 });
  assert.deepEqual(runs, all.map((_, n) => n));
});

it("a fair worker that stops receiving a backlog leaves the rest to others", async (fixture) => {
  const transport = await fixture.transport();
  const { signal: receiving } = new AbortController();
  let recalls = 0;
  const options = { prefetch: 4, fair: true, mayWait: true, recall: () => void recalls++ };
  const fair = await transport.subscribe(fixture.queue, { ...options, receiving, lost() {} });
  fair.resize!(504);
  assert.deepEqual(await fair.receive(250, 1), []);
  await fixture.client().bq.publishMany(numbered(100));
  fair.resize!(1);
  assert.equal(recalls, 0);

  const other = await fixture.subscribe(transport);
  let count = 0;
  // The first has twelve permits, and a receiver queue of four.
  await eventually(async () => (count += (await other.receive(100, 250)).length) >= 100 - 16);
});

for (const state of ["is busy", "has stopped receiving"]) {
  it(`a fair worker fetches a backlog in large parts, and passes on the surplus when it ${state}`, async (fixture) => {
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
    await bq.publishMany(numbered(150));
    let count = 0;
    while (count < 150) count += (await fair.receive(250, 30_000)).length;
    // This receive leaves all permits open, as when another worker has taken the rest.
    assert.deepEqual(await fair.receive(250, 1), []);
    fair.resize!(1);
    assert.equal(recalls, 0);
    if (state !== "is busy") stopping.abort();

    await bq.publishMany(numbered(100));
    await eventually(async () => {
      const { ready, inFlight } = await transport.size(fixture.queue, { cheap: true });
      assert.equal(ready + inFlight, 250);
      assert.ok(ready >= 100 - 16, `${ready} messages are ready`);
      const stats = await callAdminApi(fixture.place, "GET", `${topicPath(fixture.queue)}/stats`);
      assert.ok(JSON.parse(stats).msgInCounter > 250, "the permits have brought no surplus");
    });
  });
}
