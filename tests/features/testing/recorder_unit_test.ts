/**
 * Tests `recorder()` (`features/testing/recorder.ts`), an event listener that stores its events.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import type { BabelQueueEvent } from "@bq/core";
import { recorder } from "@bq/core/testing";
import { test } from "../../fixtures/harness.ts";

const connected: BabelQueueEvent = { level: "info", type: "connected" };
const disconnected: BabelQueueEvent = { level: "warn", type: "disconnected" };

test("recorder() stores events in order, and of() filters them by type", () => {
  const seen = recorder();
  seen(connected);
  seen(disconnected);
  seen(connected);
  assert.deepEqual(seen.events, [connected, disconnected, connected]);
  assert.deepEqual(seen.of("disconnected"), [disconnected]);
  assert.deepEqual(seen.of("handled"), []);
});

test("waitFor() resolves with the first matching event, even one that was recorded earlier", async () => {
  const seen = recorder();
  const byType = seen.waitFor("connected");
  const byPredicate = seen.waitFor((event) => event.level === "warn");
  seen(connected);
  assert.equal(await byType, connected);
  seen(disconnected);
  assert.equal(await byPredicate, disconnected);
  assert.equal(await seen.waitFor("connected", { timeoutMs: 0 }), connected);
});

test("waitFor() lists the recorded events when it times out", async () => {
  const seen = recorder();
  seen(connected);
  await assert.rejects(
    seen.waitFor("handled", { timeoutMs: 1 }),
    /Cannot find an event of type 'handled': timed out after 1 ms\. Latest events \(1 recorded in total\):\s+BabelQueue connected/,
  );
});

test("waitFor() rejects if its predicate throws, and other waits are unaffected", async () => {
  const seen = recorder();
  const predicateError = new TypeError("no error in this event");
  const failingWait = seen.waitFor(() => {
    throw predicateError;
  });
  const otherWait = seen.waitFor("connected");
  seen(connected);
  assert.equal(await otherWait, connected);
  await assert.rejects(failingWait, (error) => error === predicateError);
  assert.deepEqual(seen.events, [connected]);
});
