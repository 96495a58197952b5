/**
 * Tests `Refusals` (`transports/kit/refusals.ts`). A broker that is starting up may refuse a valid
 * _action_, such as a login, so a refusal is fatal only if it persists.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { Refusals, systemClock } from "@bq/core/transport";
import { test } from "../../fixtures/harness.ts";

/** Creates a tracker with a 10 s timeout. `refuseAt` records a refusal at the given time. */
function setUp() {
  let elapsedMs = 0;
  const refusals = new Refusals({ ...systemClock, elapsed: () => elapsedMs }, 10_000);
  const refuseAt = (ms: number, action = "login"): { isFatal: boolean } => {
    elapsedMs = ms;
    return { isFatal: refusals.record(action) };
  };
  return { refusals, refuseAt };
}

test("a refusal becomes fatal once the same action has been refused for the whole timeout", () => {
  const { refuseAt } = setUp();
  assert.equal(refuseAt(0).isFatal, false);
  assert.equal(refuseAt(9_999).isFatal, false);
  assert.equal(refuseAt(10_000).isFatal, true);
  assert.equal(refuseAt(10_000, "receive").isFatal, false);
});

test("the timeout restarts after forget(), and after more than a minute without a refusal", () => {
  const { refusals, refuseAt } = setUp();
  refuseAt(0);
  refusals.forget("login");
  assert.equal(refuseAt(10_000).isFatal, false);

  // A gap of 60,001 ms restarts the timeout, but a gap of exactly 60,000 ms does not.
  assert.equal(refuseAt(70_001).isFatal, false);
  assert.equal(refuseAt(130_001).isFatal, true);
});

test("only the last 1,000 refused actions are remembered", () => {
  const { refuseAt } = setUp();
  // These are 1,001 actions, so action "0" is forgotten.
  for (let action = 0; action <= 1_000; action++) refuseAt(0, `${action}`);
  assert.equal(refuseAt(10_000, "1").isFatal, true);
  assert.equal(refuseAt(10_000, "0").isFatal, false);
});
