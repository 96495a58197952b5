/**
 * Tests that `searchTimers` (`features/operations/reading/timers.ts`) leaves nothing running.
 *
 * A long search yields to the event loop (`internal/util/event_loop_yield.ts`). A _probe_ is the
 * `sleep(0)` with which it detects that the event loop has had a turn.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { type Clock, systemClock } from "@bq/core/transport";
import { searchTimers } from "../../../features/operations/mod.ts";
import { test } from "../../fixtures/harness.ts";

for (const max of [2, 10]) {
  test(`a slow searchTimers() over 3 timers with max ${max} aborts its probes when it finishes`, async () => {
    let elapsedMs = 0;
    const probes: (AbortSignal | undefined)[] = [];
    const clock: Clock = {
      now: systemClock.now,
      elapsed: () => elapsedMs,
      sleep(ms, signal) {
        if (ms === 0) probes.push(signal);
        return systemClock.sleep(ms, signal);
      },
    };
    const companion = defineCompanion(new MemoryCompanionStore());
    const bq = new BabelQueue(memory(), { queue: "orders", clock, companion, onEvent(): void {} });
    try {
      for (let n = 0; n < 3; n++) {
        await bq.publish("urn:shop:orders:placed", { n }, { delayMs: 3_600_000, cancelable: true });
      }

      // Each result takes 20 ms, which is slow enough for the search to start a probe.
      for await (const _ of searchTimers(bq, "orders", { max })) elapsedMs += 20;

      assert.ok(probes.length > 0, "the search started no probe");
      assert.equal(probes.filter((signal) => !signal?.aborted).length, 0);
    } finally {
      await bq.close();
    }
  });
}
