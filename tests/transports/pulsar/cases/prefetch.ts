/**
 * Tests the messages that a worker receives in advance: how workers share them, their attempt
 * counts, and their order (`flow.ts`, `receive_buffer.ts` and `requeues.ts` in
 * `transports/pulsar/receiving`).
 *
 * The _receiver queue_ is the Pulsar client's prefetch buffer. A `return` settlement requeues a
 * message, on an ordered subscription ahead of the later messages of its key (P17). The broker
 * redelivers whatever a closed consumer has not acknowledged (P20).
 *
 * `programs/native.ts` also runs these tests with the native client.
 *
 * @module
 */

import assert from "node:assert/strict";
import { settleOne } from "../../../../features/testing/settle_one.ts";
import type { Delivery, Subscription } from "@bq/core/transport";
import type { PulsarSubscriptionType } from "@bq/pulsar";
import { SAMPLE_URN } from "../../../contract/vectors.ts";
import { bodyText } from "../../../fixtures/bytes.ts";
import { eventually } from "../../../fixtures/harness.ts";
import type { Fixture } from "../fixture.ts";
import { callAdminApi, topicPath } from "../peer.ts";
import { it } from "../shared_broker.ts";

function numberedMessages(
  count: number,
  key?: string,
): { message: string; data: object; key?: string }[] {
  return Array.from(
    { length: count },
    (_, n) => ({ message: SAMPLE_URN, data: { n }, ...(key && { key }) }),
  );
}

/** The number of unacknowledged messages of each consumer. */
async function unacknowledgedCounts({ place, queue }: Fixture): Promise<number[]> {
  const { subscriptions } = JSON.parse(
    await callAdminApi(place, "GET", `${topicPath(queue)}/stats`),
  );
  return subscriptions.babelqueue.consumers.map((consumer: { unackedMessages: number }) =>
    consumer.unackedMessages
  );
}

async function receiveExactly(subscription: Subscription, count: number): Promise<Delivery[]> {
  const taken: Delivery[] = [];
  while (taken.length < count) {
    taken.push(...await subscription.receive(count - taken.length, 30_000));
  }
  return taken;
}

it("the receiver queue is as large as the prefetch, so two busy workers take 20 of 40 messages each", async (fixture) => {
  const latch = Promise.withResolvers<void>();
  fixture.onClose(() => Promise.resolve(latch.resolve()));
  await fixture.createSubscription();
  await fixture.client().bq.publishMany(numberedMessages(40));
  const runs: Promise<unknown>[] = [];
  // Start one worker at a time. Each runs 10 messages, and has 10 more in its receiver queue.
  for (const expectedCounts of [[20], [20, 20]]) {
    const { bq } = fixture.client();
    bq.handle(SAMPLE_URN, () => latch.promise);
    runs.push(bq.run({ concurrency: 10 }));
    await eventually(async () =>
      assert.deepEqual(await unacknowledgedCounts(fixture), expectedCounts)
    );
  }
  latch.resolve();
  await fixture.holds(fixture.queue, 0);
});

it("prefetched messages that no handler has seen lose no attempt when consume() stops", async (fixture) => {
  // The broker forgets its redelivery counts when the last consumer leaves, so keep one open.
  const idle = await fixture.subscribe(await fixture.transport({ receiverQueueSize: 0 }));
  const { bq, seen } = fixture.client({ deadLetter: true, maxAttempts: 1, prefetch: 10 });
  const attempts: number[] = [];
  bq.handle(SAMPLE_URN, (_, { attempt }) => void attempts.push(attempt));
  await bq.publishMany(numberedMessages(13));
  for (let call = 0; call < 3; call++) await bq.consume({ maxMessages: 3, waitMs: 30_000 });
  await idle.close();
  await bq.consume({ maxMessages: 4, waitMs: 30_000 });
  assert.deepEqual(attempts, Array(13).fill(1));
  assert.deepEqual(seen.of("deadLettered"), []);
  await fixture.holds(fixture.queue, 0);
});

const ORDERED_TYPES: readonly PulsarSubscriptionType[] = ["KeyShared", "Failover"];

for (const subscriptionType of ORDERED_TYPES) {
  it(`${subscriptionType}: a busy key does not block another key, and keeps its order across a shutdown`, async (fixture) => {
    const { bq, seen } = fixture.client({}, { subscriptionType });
    const latch = Promise.withResolvers<void>();
    const started: { n: unknown; attempt: number }[] = [];
    bq.handle(SAMPLE_URN, ({ n }, { attempt }) => {
      started.push({ n, attempt });
      return latch.promise;
    });
    await bq.publishMany([...numberedMessages(60, "a"), {
      message: SAMPLE_URN,
      data: { n: "b" },
      key: "b",
    }]);
    const stop = new AbortController();
    const run = bq.run({ concurrency: 4, signal: stop.signal });
    await eventually(() =>
      assert.deepEqual(started, [{ n: 0, attempt: 1 }, { n: "b", attempt: 1 }])
    ).finally(() => {
      stop.abort();
      latch.resolve();
    });
    await run;
    assert.deepEqual(seen.of("leaseLost"), []);

    // The other 59 messages of key "a" run in order, each on its first attempt.
    await bq.consume({ maxMessages: 59, waitMs: 30_000 });
    assert.deepEqual(
      started.slice(2),
      Array.from({ length: 59 }, (_, n) => ({ n: n + 1, attempt: 1 })),
    );
  });

  it(`${subscriptionType}: requeuing a message revokes the later deliveries of its key, and redelivers them all in order`, async (fixture) => {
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
    const [a1, b1, a2, a3] = await receiveExactly(subscription, 4);
    assert.equal(a1!.key, "a");
    assert.equal(b1!.key, "b");
    assert.equal(a1!.orderingUnit, a3!.orderingUnit);

    const [returned] = subscription.settle([{ delivery: a1!, settlement: { kind: "return" } }]);
    assert.deepEqual(lost, [a3, a2]);
    assert.equal(await returned, "settled");
    assert.equal(await settleOne(subscription, a2!, { kind: "ack" }), "expired");

    const redelivered = await receiveExactly(subscription, 3);
    assert.deepEqual(redelivered.map(bodyText), ["a1", "a2", "a3"]);
    // Only `KeyShared` counts the redelivery, and only for the message that was requeued.
    assert.deepEqual(redelivered.map(({ counting }) => counting.floor ?? 0), [
      subscriptionType === "KeyShared" ? 1 : 0,
      0,
      0,
    ]);

    // Once the subscriber has stopped receiving, it can requeue all three itself.
    receiving.abort();
    const results = subscription.settle(
      redelivered.map((delivery) => ({ delivery, settlement: { kind: "return" } })),
    );
    assert.deepEqual(await Promise.all(results), ["settled", "settled", "settled"]);
  });
}

it("a subscriber without keepsOrder gets one delivery per key at a time, even if the key follows a backlog of another", async (fixture) => {
  const subscription = await fixture.subscribe(
    await fixture.transport({ subscriptionType: "KeyShared" }),
  );
  await fixture.client().bq.publishMany([
    ...numberedMessages(30, "a"),
    ...numberedMessages(1, "b"),
  ]);
  const [a, b] = await receiveExactly(subscription, 2);
  assert.equal(a!.key, "a");
  assert.equal(b!.key, "b");
  assert.equal(a!.orderingUnit, undefined);

  await settleOne(subscription, a!, { kind: "ack" });
  const next = await subscription.receive(10, 30_000);
  assert.deepEqual(next.map((delivery) => JSON.parse(bodyText(delivery)).data.n), [1]);
});
