/**
 * What a worker receives in advance: fairness, counts, and the order of keys. Contract: P17, P20.
 *
 * @module
 */

import assert from "node:assert/strict";
import { settleOne } from "@bq/core/testing";
import type { Delivery, Subscription } from "@bq/core/transport";
import type { PulsarSubscriptionType } from "@bq/pulsar";
import { SAMPLE_URN } from "../../../contract/vectors.ts";
import { bodyText } from "../../../fixtures/bytes.ts";
import { eventually } from "../../../fixtures/harness.ts";
import type { Fixture } from "../fixture.ts";
import { callAdminApi, topicPath } from "../peer.ts";
import { it } from "../shared_broker.ts";

function numbered(count: number, key?: string): { message: string; data: object; key?: string }[] {
  return Array.from(
    { length: count },
    (_, n) => ({ message: SAMPLE_URN, data: { n }, ...(key && { key }) }),
  );
}

/** The number of unacknowledged messages of each consumer. */
async function unacknowledged({ place, queue }: Fixture): Promise<number[]> {
  const { subscriptions } = JSON.parse(
    await callAdminApi(place, "GET", `${topicPath(queue)}/stats`),
  );
  return subscriptions.babelqueue.consumers.map((one: { unackedMessages: number }) =>
    one.unackedMessages
  );
}

async function take(subscription: Subscription, count: number): Promise<Delivery[]> {
  const taken: Delivery[] = [];
  while (taken.length < count) {
    taken.push(...await subscription.receive(count - taken.length, 30_000));
  }
  return taken;
}

it("the receiver queue is the prefetch: two busy workers share 40 messages 20 to 20", async (fixture) => {
  const latch = Promise.withResolvers<void>();
  fixture.onClose(() => Promise.resolve(latch.resolve()));
  await fixture.createSubscription();
  await fixture.client().bq.publishMany(numbered(40));
  const runs: Promise<unknown>[] = [];
  for (const shares of [[20], [20, 20]]) {
    const { bq } = fixture.client();
    bq.handle(SAMPLE_URN, () => latch.promise);
    runs.push(bq.run({ concurrency: 10 }));
    await eventually(async () => assert.deepEqual(await unacknowledged(fixture), shares));
  }
  latch.resolve();
  await fixture.holds(fixture.queue, 0);
});

it("consume() and a stop do not count the prefetched messages that no handler saw", async (fixture) => {
  // The broker forgets its counts when the last consumer leaves.
  const idle = await fixture.subscribe(await fixture.transport({ receiverQueueSize: 0 }));
  const { bq, seen } = fixture.client({ deadLetter: true, maxAttempts: 1, prefetch: 10 });
  const attempts: number[] = [];
  bq.handle(SAMPLE_URN, (_, { attempt }) => void attempts.push(attempt));
  await bq.publishMany(numbered(13));
  for (let call = 0; call < 3; call++) await bq.consume({ maxMessages: 3, waitMs: 30_000 });
  await idle.close();
  await bq.consume({ maxMessages: 4, waitMs: 30_000 });
  assert.deepEqual(attempts, Array(13).fill(1));
  assert.deepEqual(seen.of("deadLettered"), []);
  await fixture.holds(fixture.queue, 0);
});

const ORDERED: readonly PulsarSubscriptionType[] = ["KeyShared", "Failover"];

for (const subscriptionType of ORDERED) {
  it(`${subscriptionType}: a free key passes a busy one, and a stop leaves the busy key in order`, async (fixture) => {
    const { bq, seen } = fixture.client({}, { subscriptionType });
    const latch = Promise.withResolvers<void>();
    const started: string[] = [];
    bq.handle(SAMPLE_URN, ({ n }, { attempt }) => {
      started.push(`${n} ${attempt}`);
      return latch.promise;
    });
    await bq.publishMany([...numbered(60, "a"), {
      message: SAMPLE_URN,
      data: { n: "b" },
      key: "b",
    }]);
    const stop = new AbortController();
    const run = bq.run({ concurrency: 4, signal: stop.signal });
    await eventually(() => assert.deepEqual(started, ["0 1", "b 1"])).finally(() => {
      stop.abort();
      latch.resolve();
    });
    await run;
    assert.deepEqual(seen.of("leaseLost"), []);
    await bq.consume({ maxMessages: 59, waitMs: 30_000 });
    assert.deepEqual(started.slice(2), Array.from({ length: 59 }, (_, n) => `${n + 1} 1`));
  });

  it(`${subscriptionType}: a return takes the later deliveries of its key back, and all come again in order`, async (fixture) => {
    const receiving = new AbortController();
    const lost: Delivery[] = [];
    const subscription = await (await fixture.transport({ subscriptionType })).subscribe(
      fixture.queue,
      {
        prefetch: 10,
        keepsOrder: true,
        receiving: receiving.signal,
        lost: (delivery) => void lost.push(delivery),
      },
    );
    for (const body of ["a1", "b1", "a2", "a3"]) await fixture.send(body, { key: body[0]! });
    const [a1, b1, a2, a3] = await take(subscription, 4);
    assert.deepEqual([a1!.key, b1!.key, a1!.orderingUnit], ["a", "b", a3!.orderingUnit]);
    const [returned] = subscription.settle([{ delivery: a1!, settlement: { kind: "return" } }]);
    assert.deepEqual(lost, [a3, a2]);
    assert.equal(await returned, "settled");
    assert.equal(await settleOne(subscription, a2!, { kind: "ack" }), "expired");
    const again = await take(subscription, 3);
    assert.deepEqual(again.map(bodyText), ["a1", "a2", "a3"]);
    assert.deepEqual(again.map(({ counting }) => counting.floor ?? 0), [
      subscriptionType === "KeyShared" ? 1 : 0,
      0,
      0,
    ]);
    receiving.abort();
    const answers = subscription.settle(
      again.map((delivery) => ({ delivery, settlement: { kind: "return" } })),
    );
    assert.deepEqual(await Promise.all(answers), ["settled", "settled", "settled"]);
  });
}

it("a subscriber that keeps no order gets one delivery of each key, also from behind a busy key", async (fixture) => {
  const subscription = await fixture.subscribe(
    await fixture.transport({ subscriptionType: "KeyShared" }),
  );
  await fixture.client().bq.publishMany([...numbered(30, "a"), ...numbered(1, "b")]);
  const [a, b] = await take(subscription, 2);
  assert.deepEqual([a!.key, b!.key, a!.orderingUnit], ["a", "b", undefined]);
  await settleOne(subscription, a!, { kind: "ack" });
  const next = await subscription.receive(10, 30_000);
  assert.deepEqual(next.map((one) => JSON.parse(bodyText(one)).data.n), [1]);
});
