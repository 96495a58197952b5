/**
 * The rate of `publishFailed` is bounded, and its sum stays exact.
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

/** Lets every publish fail, and returns a function that tries one. */
function refusing(bq: BabelQueue): (queue: string) => Promise<void> {
  bq.use({ name: "refusal", publish: () => Promise.reject(new DependencyError("down")) });
  return (queue) => assert.rejects(bq.publish(URN, {}, { queue }));
}

for (const end of ["the end of the second", "the close"]) {
  test(`failed publishes beyond ten come as a sum for each queue at ${end}`, () =>
    withClient({}, async ({ bq, clock, seen }) => {
      const publish = refusing(bq);
      let counted = 0;
      const event = markBuiltInObserver(({ type }) => void (type === "publishFailed" && counted++));
      bq.use({ name: "metrics", event });
      for (let n = 0; n < 30; n++) await publish(n < 25 ? "a" : "b");
      assert.deepEqual({ heard: seen.of("publishFailed").length, counted }, {
        heard: 10,
        counted: 30,
      });
      await (end === "the close" ? bq.close() : clock.advance(1_000));
      assert.deepEqual(
        seen.of("publishFailed").slice(10).map(({ queue, count }) => ({ queue, count })),
        [{ queue: "a", count: 15 }, { queue: "b", count: 5 }],
      );
    }));
}

test("a plugin that publishes each failed publish does so ten times a second", () =>
  withClient({}, async ({ bq, clock, seen }) => {
    const publish = refusing(bq);
    bq.use({
      name: "audit",
      event: ({ type }) => void (type === "publishFailed" && publish("audit")),
    });
    await publish("shop");
    await clock.advance(2_500);
    assert.equal(seen.of("publishFailed").length, 30);
  }));

test("a sum counts each message of a failed batch", () => {
  const counts: number[] = [];
  const throttle = new FailureThrottle(fakeClock(), ({ count }) => void counts.push(count));
  for (let n = 0; n < 13; n++) throttle.add({ queue: "a", count: 5 });
  throttle.flush();
  assert.deepEqual(counts.slice(10), [15]);
});
