/**
 * Tests how the errors that carry a delay validate it (`core/errors.ts`,
 * `runtime/api/rate_limit_error.ts`).
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { inspect } from "node:util";
import { DeferError, RateLimitError, RetryAfterError } from "@bq/core";
import { test } from "../../fixtures/harness.ts";

const NOT_A_NUMBER = "the delay must be a number of milliseconds";
const OUT_OF_RANGE = "the delay must be a finite number of at least 0";

const INVALID_DELAYS = [
  {
    delay: "120",
    text: `the string '120': ${NOT_A_NUMBER} (a Retry-After header is in seconds)`,
  },
  { delay: 120n, text: `a bigint: ${NOT_A_NUMBER}` },
  { delay: null, text: `null: ${NOT_A_NUMBER}` },
  { delay: undefined, text: `undefined: ${NOT_A_NUMBER}` },
  { delay: new Date(0), text: `a Date: ${NOT_A_NUMBER}` },
  { delay: [120], text: `an object: ${NOT_A_NUMBER}` },
  { delay: Object.create(null), text: `an object: ${NOT_A_NUMBER}` },
  { delay: -1, text: `-1 ms: ${OUT_OF_RANGE}` },
  { delay: NaN, text: `NaN ms: ${OUT_OF_RANGE}` },
  { delay: Infinity, text: `Infinity ms: ${OUT_OF_RANGE}` },
];

for (const { delay, text } of INVALID_DELAYS) {
  test(`RetryAfterError and DeferError explain why the delay ${inspect(delay)} is invalid`, () => {
    assert.throws(() => new RetryAfterError(delay), {
      code: "invalid_option",
      message: `Cannot retry after ${text}`,
    });
    assert.throws(() => new DeferError(delay), {
      code: "invalid_option",
      message: `Cannot defer for ${text}`,
    });
  });
}

test("RateLimitError accepts a string, as the seconds of a Retry-After header", () => {
  assert.equal(new RateLimitError("120").delayMs, 120_000);
});

for (
  const { header, delayMs } of [
    { header: "615ms", delayMs: 615 },
    { header: "6m0s", delayMs: 360_000 },
    { header: " 1h2m3.5s ", delayMs: 3_723_500 },
    { header: "1s20ms", delayMs: 1_020 },
    // A header pauses for at most a day.
    { header: "48h", delayMs: 86_400_000 },
    // Any other text that starts with a number means seconds.
    { header: "30 seconds", delayMs: 30_000 },
    { header: "5, 5", delayMs: 5_000 },
  ]
) {
  test(`RateLimitError pauses for ${delayMs} ms for the header '${header}'`, () => {
    assert.equal(new RateLimitError(header).delayMs, delayMs);
  });
}
