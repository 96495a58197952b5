/**
 * Tests messages that wait in a worker, are prefetched or crash it, on a queue with a
 * `MaxDeliveryCount` (`transports/azure-service-bus/subscription.ts`). The _peer_ (`peer/`)
 * simulates the service.
 *
 * At that limit (10 by default), the service moves a message to its built-in dead-letter
 * _sub-queue_, even if no handler has failed. To prevent that, the worker replaces a waiting
 * message near the limit with a _copy_, whose count starts from zero.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { settleOne } from "../../../features/testing/settle_one.ts";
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

const test = peerTests();

function countingQueueOf(fixture: Fixture): CountingQueue {
  return { fixture, make: () => fixture.make(), moved: () => fixture.bodies(fixture.subQueue) };
}

test(
  "a message that is deferred more often than MaxDeliveryCount is still handled",
  (fixture) => assertOutlastsDeferrals(countingQueueOf(fixture), 8),
  { maxDeliveryCount: 5 },
);

// Contract: A14.
test(
  "waiting messages are still handled after more pauses than MaxDeliveryCount",
  (fixture) => assertOutlastsPauses(countingQueueOf(fixture), 8),
  {
    maxDeliveryCount: 5,
    duplicateDetection: true,
    releases: "counted",
  },
);

test(
  "the lock of a message that waits for a rate limit is renewed",
  (fixture) => assertKeepsLeases(countingQueueOf(fixture)),
  { lockMs: 2_000 },
);

test(
  "only the message that crashes its workers is moved to the sub-queue",
  (fixture) => assertOnlyCrashingMessageIsMoved(countingQueueOf(fixture)),
  {
    maxDeliveryCount: 4,
    lockMs: 1_000,
  },
);

test(
  "a message that crashes its workers is dead-lettered, even if it is deferred between crashes",
  (fixture) => assertDeferredCrasherIsDeadLettered(countingQueueOf(fixture)),
  { maxDeliveryCount: 5, lockMs: 1_000 },
);

for (const sessions of [false, true]) {
  test(
    `${
      sessions ? "with" : "without"
    } sessions, a worker warns only if its options limit a delivery guarantee`,
    async (fixture) => {
      // `serviceBusCrashLoop`: the service may not count a crash in a session.
      // `serviceBusDeliveries`: waiting can use up deliveries, because a copy would break ordering.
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

test(
  "on a topic's subscription, a worker warns only if a circuit breaker can make messages wait",
  async (fixture) => {
    const queue = `${fixture.queue}/Subscriptions/billing`;
    await fixture.call("configure", queue, {});
    for (const circuitBreaker of [false, true]) {
      const { bq, seen } = fixture.client({ deadLetter: false, circuitBreaker });
      await bq.handle(SAMPLE_URN, () => {}).consume({ queue, waitMs: 0 });
      const codes = seen.of("warning").map(({ code }) => code);
      assert.deepEqual(
        codes,
        circuitBreaker ? ["promiseLimited"] : [],
        `with circuitBreaker: ${circuitBreaker}, the warnings are [${codes}]`,
      );
    }
  },
  { topic: true },
);

test("a worker prefetches at most ten messages, and each is delivered once", async (fixture) => {
  const { bq, seen } = fixture.client({ concurrency: 2 });
  await bq.publishMany(numberedMessages(200));
  let maxInFlight = 0;
  let sumOfAttempts = 0;
  bq.handle(SAMPLE_URN, (_, { attempt }) => {
    maxInFlight = Math.max(maxInFlight, bq.health().queues[0]!.inFlight);
    sumOfAttempts += attempt;
  });
  void bq.run();
  await seen.waitFor(() => seen.of("handled").length === 200, { timeoutMs: 90_000 });

  // Two messages are running, and up to ten are prefetched.
  assert.ok(maxInFlight <= 12, `the worker had ${maxInFlight} messages in flight`);
  // Each of the 200 messages ran on attempt 1.
  assert.equal(sumOfAttempts, 200);
  assert.equal(seen.of("returned").length, 0);
});

test("if the service refuses a copy, the worker warns and requeues the original", async (fixture) => {
  // After seven earlier deliveries and this one, two are left, so a requeue needs a copy.
  await fixture.store(SAMPLE_BODY, {}, 7);
  await fixture.call("configure", fixture.queue, { sendDisabled: true });
  const { bq, seen } = fixture.client({ deadLetter: true });
  // The message waits in the worker, because its batch of two never fills.
  bq.handleBatch(SAMPLE_URN, () => {}, { maxSize: 2, maxWaitMs: 600_000 });
  void bq.run();
  await eventually(() => assert.equal(bq.health().queues[0]?.inFlight, 1), { timeoutMs: 60_000 });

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
  test(`a requeue stops retrying its throttled copy when ${when}`, async (fixture) => {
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
