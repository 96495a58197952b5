/**
 * Tests that the warnings about keys stay away until their thresholds
 * (`runtime/flow/key_watch.ts` and `runtime/worker/idle_slot_watch.ts`).
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { drain, type Recorder } from "@bq/core/testing";
import { latch, URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

function warningCodes(seen: Recorder): string[] {
  return seen.of("warning").map(({ code }) => code);
}

test("keyMissing stays away for 99 messages without a key, and comes with the 100th", () =>
  withClient({ concurrency: { max: 2, perKey: 1, key: () => undefined } }, async ({ bq, seen }) => {
    bq.handle(URN, () => {});
    for (let n = 0; n < 99; n++) await bq.publish(URN, {});
    await drain(bq);
    assert.deepEqual(warningCodes(seen), []);

    await bq.publish(URN, {});
    await drain(bq);
    assert.deepEqual(warningCodes(seen), ["keyMissing"]);
  }));

// The worker checks once a second. It first sees the idle slot at 1 s, and warns 10 s later.
const BUSY_KEYS = [
  { waiting: 5, forMs: 10_999, warnings: [] },
  { waiting: 5, forMs: 11_000, warnings: ["keyBacklog"] },
  { waiting: 4, forMs: 20_000, warnings: [] },
];

for (const { waiting, forMs, warnings } of BUSY_KEYS) {
  test(`with a lookAhead of 4, ${waiting} messages that wait ${forMs} ms for a key cause ${warnings[0] ?? "no warning"}`, () =>
    withClient(
      { concurrency: { max: 2, perKey: 1, lookAhead: 4, key: () => "busy" } },
      async ({ bq, clock, seen }) => {
        const handler = latch();
        bq.handle(URN, () => handler.opened);
        // One more message runs, and keeps the key busy.
        for (let n = 0; n < waiting + 1; n++) await bq.publish(URN, {});
        void bq.run();
        await clock.advance(forMs);
        assert.deepEqual(warningCodes(seen), warnings);
        handler.open();
      },
    ));
}
