/**
 * Tests how `deno task sim --against` reports a difference (`tools/test/compare_traces.ts`).
 *
 * @module
 * @level quick
 */

import assert from "node:assert/strict";
import { describeFirstDifference } from "../../tools/test/compare_traces.ts";
import { test } from "../fixtures/harness.ts";

const CASES = [
  { what: "a changed step", after: "receive\nretry\nclose", step: 2, old: "ack", now: "retry" },
  { what: "a missing last step", after: "receive\nack", step: 3, old: "close", now: "(end)" },
  { what: "a further step", after: "receive\nack\nclose\nack", step: 4, old: "(end)", now: "ack" },
];

for (const { what, after, step, old, now } of CASES) {
  test(`the comparison of two traces shows ${what}`, () => {
    assert.equal(
      describeFirstDifference("receive\nack\nclose", after),
      `differs at step ${step}:\n  - ${old}\n  + ${now}`,
    );
  });
}
