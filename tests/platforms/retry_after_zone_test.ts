/**
 * Tests that `RateLimitError` reads each form of an HTTP date as UTC, in any time zone
 * (`runtime/api/rate_limit_error.ts`).
 *
 * @module
 * @level quick
 */

import assert from "node:assert/strict";
import { child } from "../fixtures/child.ts";
import { test } from "../fixtures/harness.ts";

/** Prints whether the process's zone is UTC, and the hours of a pause that should last one. */
const PROGRAM = `
  import { RateLimitError } from "./runtime/api/rate_limit_error.ts";
  const end = new Date(Date.now() + 3_600_000);
  const [weekday, day, month, year, time] = end.toUTCString().split(/,? /);
  const header = [weekday, month, day.replace(/^0/, " "), time, year].join(" ");
  const hours = Math.round(new RateLimitError(header).delayMs / 3_600_000);
  console.log(JSON.stringify({ isUtc: end.getTimezoneOffset() === 0, hours }));
`;

for (const TZ of ["America/New_York", "Asia/Tokyo"]) {
  test(`an HTTP date that names no zone is read as UTC in ${TZ}`, async () => {
    const args = ["run", "--no-config", "--allow-read", "-"];
    const { code, stdout, stderr } = await child("deno", args, { env: { TZ }, input: PROGRAM });

    assert.equal(code, 0, stderr);
    assert.deepEqual(JSON.parse(stdout), { isUtc: false, hours: 1 });
  });
}
