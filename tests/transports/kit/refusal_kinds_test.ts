/**
 * Tests how the kind of a refusal is read from an error and its causes.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { markRefusal, refusalOf, SettleWriteError } from "@bq/core/transport";
import { test } from "../../fixtures/harness.ts";

test("a full queue is recognized behind a temporary refusal", () => {
  const cause = markRefusal(new Error("quota"), "full");
  assert.equal(refusalOf(markRefusal(new Error("no producer", { cause }), "later")), "full");
});

test("marking an outage as temporary leaves it an outage", () => {
  const error = markRefusal(new Error("quota"), "outage");
  assert.equal(refusalOf(markRefusal(error, "later")), "outage");
});

test("a message is not too large merely because the cause of its failure is", () => {
  const cause = new SettleWriteError("9 bytes", { tooLarge: true });
  assert.equal(refusalOf(cause), "tooLarge");
  assert.equal(refusalOf(new Error("an earlier message failed", { cause })), undefined);
});

test("circular causes, throwing getters and primitives report no refusal", () => {
  const circular = new Error("circular");
  circular.cause = circular;
  const throwing = new Proxy({}, { get: () => assert.fail("unreadable") });
  for (const error of [circular, throwing, null, markRefusal("text", "later")]) {
    assert.equal(refusalOf(error), undefined);
  }
});
