/**
 * Waiting and crashes under a `MaxDeliveryCount`, and the look-ahead of a worker.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { settleOne } from "@bq/core/testing";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import {
  assertDeferredCrasherIsDeadLettered,
  assertKeepsLeases,
  assertOnlyCrashingMessageIsMoved,
  assertOutlastsDeferrals,
  assertOutlastsPauses,
  type CountingQueue,
} from "../../fixtures/counted_returns.ts";
import { eventually } from "../../fixtures/harness.ts";
import { type Fixture, numberedMessages, peerTests } from "./fixture.ts";

const it = peerTests();

function queueOf(fixture: Fixture): CountingQueue {
  return { fixture, make: () => fixture.make(), moved: () => fixture.bodies(fixture.subQueue) };
}

it(
  "a message is deferred more often than MaxDeliveryCount",
  (fixture) => assertOutlastsDeferrals(queueOf(fixture), 8),
  { maxDeliveryCount: 5 },
);

// Contract: A14.
it(
  "messages that only wait outlast more pauses than MaxDeliveryCount",
  (fixture) => assertOutlastsPauses(queueOf(fixture), 8),
  {
    maxDeliveryCount: 5,
    duplicateDetection: true,
    releases: "counted",
  },
);
it(
  "the lock of a message that waits for a limit is renewed",
  (fixture) => assertKeepsLeases(queueOf(fixture)),
  { lockMs: 2_000 },
);
it(
  "a message that ends its workers is moved alone",
  (fixture) => assertOnlyCrashingMessageIsMoved(queueOf(fixture)),
  {
    maxDeliveryCount: 4,
    lockMs: 1_000,
  },
);
it(
  "a message that ends its workers gets its record, though it is deferred in between",
  (fixture) => assertDeferredCrasherIsDeadLettered(queueOf(fixture)),
  { maxDeliveryCount: 5, lockMs: 1_000 },
);

for (const sessions of [false, true]) {
  it(
    `${sessions ? "with" : "without"} sessions, only a worker whose promise is limited warns`,
    async (fixture) => {
      const warningsOf = async (options: object): Promise<string[]> => {
        const { bq, seen } = fixture.client({ deadLetter: true, ...options });
        await bq.handle(SAMPLE_URN, () => {}).consume({ waitMs: 0 });
        return seen.of("warning").map(({ code, exception }) => exception ?? code);
      };
      assert.deepEqual(await warningsOf({ deadLetter: false }), []);
      assert.deepEqual(await warningsOf({}), sessions ? ["serviceBusCrashLoop"] : []);
      assert.deepEqual(
        await warningsOf({ circuitBreaker: true }),
        sessions ? ["serviceBusDeliveries", "serviceBusCrashLoop"] : [],
      );
      assert.deepEqual(
        await warningsOf({ deadLetter: false, concurrency: { max: 2, perKey: 1 } }),
        ["serviceBusDeliveries"],
      );
    },
    { sessions },
  );
}

it("on a topic's subscription, only a worker whose messages may wait warns", async (fixture) => {
  const queue = `${fixture.queue}/Subscriptions/billing`;
  await fixture.call("configure", queue, {});
  for (const circuitBreaker of [false, true]) {
    const { bq, seen } = fixture.client({ deadLetter: false, circuitBreaker });
    await bq.handle(SAMPLE_URN, () => {}).consume({ queue, waitMs: 0 });
    const codes = seen.of("warning").map(({ code }) => code);
    assert.deepEqual(codes, circuitBreaker ? ["promiseLimited"] : []);
  }
}, { topic: true });

it("a worker looks ahead by at most ten messages, and each is delivered once", async (fixture) => {
  const { bq, seen } = fixture.client({ concurrency: 2 });
  await bq.publishMany(numberedMessages(200));
  let [most, deliveries] = [0, 0];
  bq.handle(SAMPLE_URN, (_, { attempt }) => {
    most = Math.max(most, bq.health().queues[0]!.inFlight);
    deliveries += attempt;
  });
  void bq.run();
  await seen.waitFor(() => seen.of("handled").length === 200, { timeoutMs: 90_000 });
  assert.ok(most <= 12, `${most} in the worker`);
  assert.deepEqual([deliveries, seen.of("returned").length], [200, 0]);
});

it("a copy that the service refuses is reported, and its message is requeued", async (fixture) => {
  await fixture.store(SAMPLE_BODY, {}, 7);
  await fixture.call("configure", fixture.queue, { sendDisabled: true });
  const { bq, seen } = fixture.client({ deadLetter: true });
  bq.handleBatch(SAMPLE_URN, () => {}, { maxSize: 2, maxWaitMs: 600_000 });
  void bq.run();
  await eventually(() => bq.health().queues[0]?.inFlight === 1, { timeoutMs: 60_000 });
  bq.pause();
  await seen.waitFor("returned", { timeoutMs: 60_000 });
  assert.deepEqual(seen.of("warning").map(({ code }) => code), ["returnRefused"]);
  assert.deepEqual(await fixture.bodies(), [SAMPLE_BODY]);
});

for (
  const { when, lockMs, losesConnection } of [
    { when: "the original's lock expires", lockMs: 2_000, losesConnection: false },
    { when: "the connection and its locks are lost", lockMs: 300_000, losesConnection: true },
  ]
) {
  it(`a throttled copy is given up when ${when}`, async (fixture) => {
    // Two of the default ten deliveries are left after this one, so a requeue needs a copy.
    const earlierDeliveries = 7;
    await fixture.store(SAMPLE_BODY, {}, earlierDeliveries);
    const transport = await fixture.transport();
    const subscription = await fixture.subscribe(transport);
    const [delivery] = await subscription.receive(1, 30_000);
    await fixture.call("configure", fixture.queue, { throttle: 1_000_000 });

    // Without its lock the requeue may fail, but it must not wait for the throttling to end.
    const requeue = settleOne(subscription, delivery!, { kind: "return", unstarted: true })
      .catch(() => {});
    // The lock is renewed just before the copy is sent.
    await eventually(async () => (await fixture.call("state", fixture.queue)).renewals > 0);
    if (losesConnection) await fixture.call("closeConnections");
    await requeue;

    // Sends keep their order, so a copy that was still pending would arrive before this message.
    await fixture.call("configure", fixture.queue, { throttle: 0 });
    await transport.publish(fixture.queue, [{ body: new TextEncoder().encode("later") }]);
    assert.deepEqual(await fixture.bodies(), [SAMPLE_BODY, "later"]);
  }, { lockMs });
}
