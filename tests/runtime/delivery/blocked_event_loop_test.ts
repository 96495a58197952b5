/**
 * Tests durations and leases when user code blocks the event loop
 * (`runtime/worker/handler_slots.ts`). To _block_, a handler or listener moves the clock forward
 * without letting any timer fire.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { type Clock, systemClock } from "@bq/core/transport";
import { recorder } from "@bq/core/testing";
import { test } from "../../fixtures/harness.ts";
import { URN } from "../../fixtures/client.ts";
import { ScriptedTransport } from "../scripted.ts";

/** A clock that moves only when a test sets `atMs`. Moving it wakes no sleeper. */
class ManualClock implements Clock {
  atMs = 0;
  now(): number {
    return this.atMs;
  }
  elapsed(): number {
    return this.atMs;
  }
  sleep(_ms: number, signal?: AbortSignal): Promise<void> {
    return systemClock.sleep(1e9, signal);
  }
}

test("a handler's durationMs excludes the time for which the previous handler blocked", async () => {
  const clock = new ManualClock();
  const transport = new ScriptedTransport({}, { leaseMs: 1_000, extends: false });
  const seen = recorder();
  const bq = new BabelQueue(transport, {
    queue: "shop",
    deadLetter: true,
    concurrency: 3,
    clock,
    onEvent: seen,
  });
  const remainingBlocksMs = [100, 900, 0];
  bq.handle(URN, () => {
    clock.atMs += remainingBlocksMs.shift()!;
  });
  await bq.connect();
  for (let n = 0; n < 3; n++) transport.put("shop");
  await bq.consume({ waitMs: 0, maxMessages: 3 });
  // The handlers start at 0 and 100 ms. The worker sees both finish at 1,000 ms, when the second
  // one yields.
  assert.deepEqual(seen.of("handled").map(({ durationMs }) => durationMs), [1_000, 900]);
  // All leases have expired by then, so nothing is settled, and the third handler never starts.
  assert.equal(seen.of("leaseLost").length, 3);
  assert.deepEqual(transport.settled, []);
  assert.deepEqual(remainingBlocksMs, [0]);
  await bq.close();
});

test("a handler does not start if an event listener has blocked until its lease expired", async () => {
  const clock = new ManualClock();
  const transport = new ScriptedTransport({}, { leaseMs: 1_000, extends: false });
  let poisonEvents = 0;
  const bq = new BabelQueue(transport, {
    queue: "shop",
    deadLetter: true,
    clock,
    concurrency: 2,
    onEvent: ({ type }) => {
      if (type !== "poison") return;
      poisonEvents++;
      clock.atMs += 2_000;
    },
  });
  let handlerCalls = 0;
  bq.handle(URN, () => void handlerCalls++);
  await bq.connect();
  transport.put("shop", "no JSON");
  transport.put("shop");
  await bq.consume({ waitMs: 0 });
  assert.ok(poisonEvents > 0, "no poison event was emitted");
  assert.equal(handlerCalls, 0);
  assert.deepEqual(transport.settled, []);
  await bq.close();
});
