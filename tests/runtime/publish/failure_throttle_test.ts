/**
 * Tests the rate limit on `publishFailed` events (`runtime/api/failure_throttle.ts`).
 *
 * The first ten failures of each second are emitted immediately. Later failures are _merged_ into
 * one event per queue, whose `count` is their total. Built-in observers still get every failure.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { type BabelQueue, DependencyError } from "@bq/core";
import { fakeClock } from "@bq/core/testing";
import { markBuiltInObserver } from "../../../runtime/api/plugin.ts";
import { FailureThrottle } from "../../../runtime/api/failure_throttle.ts";
import { URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

/** Makes every publish fail. Returns a function that publishes and asserts the rejection. */
function failAllPublishes(bq: BabelQueue): (queue: string) => Promise<void> {
  bq.use({ name: "refusal", publish: () => Promise.reject(new DependencyError("down")) });
  return (queue) => assert.rejects(bq.publish(URN, {}, { queue }));
}

const FLUSHES = [
  { when: "at the end of the second", closesClient: false },
  { when: "on close()", closesClient: true },
];

for (const { when, closesClient } of FLUSHES) {
  test(`failures after the first ten are emitted as one merged event per queue ${when}`, () =>
    withClient({}, async ({ bq, clock, seen }) => {
      const assertPublishFails = failAllPublishes(bq);
      let builtInObserverCount = 0;
      const event = markBuiltInObserver(({ type }) => {
        if (type === "publishFailed") builtInObserverCount++;
      });
      bq.use({ name: "metrics", event });
      for (let n = 0; n < 30; n++) await assertPublishFails(n < 25 ? "a" : "b");
      assert.equal(seen.of("publishFailed").length, 10);
      assert.equal(builtInObserverCount, 30);

      await (closesClient ? bq.close() : clock.advance(1_000));
      // Ten of the 25 failures of queue "a" have already been emitted.
      assert.deepEqual(
        seen.of("publishFailed").slice(10).map(({ queue, count }) => ({ queue, count })),
        [{ queue: "a", count: 15 }, { queue: "b", count: 5 }],
      );
    }));
}

test("a plugin that publishes on every publishFailed event causes only ten events per second", () =>
  withClient({}, async ({ bq, clock, seen }) => {
    const assertPublishFails = failAllPublishes(bq);
    bq.use({
      name: "audit",
      event: ({ type }) => {
        if (type === "publishFailed") void assertPublishFails("audit");
      },
    });
    await assertPublishFails("shop");
    await clock.advance(2_500);
    // Ten events are emitted at each of 0, 1 and 2 s.
    assert.equal(seen.of("publishFailed").length, 30);
  }));

test("a merged failure counts every message of its failed batches", () => {
  const counts: number[] = [];
  const throttle = new FailureThrottle(fakeClock(), ({ count }) => void counts.push(count));
  for (let n = 0; n < 13; n++) throttle.add({ queue: "a", count: 5 });
  throttle.flush();
  // The last three batches of five messages are merged.
  assert.deepEqual(counts.slice(10), [15]);
});
