/**
 * Tests that `RateLimitError` reads each form of an HTTP date as UTC, in any time zone
 * (`runtime/api/rate_limit_error.ts`).
 *
 * @module
 * @level quick
 */

import assert from "node:assert/strict";
import process from "node:process";
import { RateLimitError } from "@bq/core";
import { test } from "../fixtures/harness.ts";

const HOUR_MS = 3_600_000;

for (const zone of ["America/New_York", "Asia/Tokyo"]) {
  test(`an HTTP date that names no zone is read as UTC in ${zone}`, () => {
    const previousZone = process.env["TZ"];
    process.env["TZ"] = zone;
    try {
      const end = new Date(Date.now() + HOUR_MS);
      assert.notEqual(end.getTimezoneOffset(), 0);
      const [weekday, day, month, year, time] = end.toUTCString().split(/,? /);
      const header = `${weekday} ${month} ${day!.replace(/^0/, " ")} ${time} ${year}`;

      assert.equal(Math.round(new RateLimitError(header).delayMs / HOUR_MS), 1);
    } finally {
      if (previousZone === undefined) delete process.env["TZ"];
      else process.env["TZ"] = previousZone;
    }
  });
}
