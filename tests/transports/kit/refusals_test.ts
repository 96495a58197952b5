/**
 * A refusal is fatal only when it lasts.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { Refusals, systemClock } from "@bq/core/transport";
import { test } from "../../fixtures/harness.ts";

/** Returns refusals with a timeout of 10 s, and a function that records one at a given time. */
function scenario() {
  let elapsedMs = 0;
  const refusals = new Refusals({ ...systemClock, elapsed: () => elapsedMs }, 10_000);
  const isFatalAt = (ms: number, action = "login"): boolean => {
    elapsedMs = ms;
    return refusals.record(action);
  };
  return { refusals, isFatalAt };
}

test("a refusal is fatal after its timeout, for each action by itself", () => {
  const { isFatalAt } = scenario();
  assert.deepEqual([0, 9_999, 10_000].map((ms) => isFatalAt(ms)), [false, false, true]);
  assert.equal(isFatalAt(10_000, "receive"), false);
});

test("the time starts again after a success, and after a minute without a refusal", () => {
  const { refusals, isFatalAt } = scenario();
  isFatalAt(0);
  refusals.forget("login");
  assert.deepEqual([10_000, 70_001, 130_001].map((ms) => isFatalAt(ms)), [false, false, true]);
});

test("only the last 1,000 actions are remembered", () => {
  const { isFatalAt } = scenario();
  for (let action = 0; action <= 1_000; action++) isFatalAt(0, `${action}`);
  assert.deepEqual([isFatalAt(10_000, "1"), isFatalAt(10_000, "0")], [true, false]);
});
