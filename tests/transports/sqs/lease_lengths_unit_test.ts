/**
 * Tests when an expired lease lengthens later ones (`transports/sqs/receiving/lease_lengths.ts`).
 * The _gap_ is the time since the lease was last renewed.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import { LeaseLengths } from "../../../transports/sqs/receiving/lease_lengths.ts";
import type { Receipt } from "../../../transports/sqs/receiving/receipts.ts";
import { test } from "../../fixtures/harness.ts";

const LEASE_MS = 30_000;
const TWELVE_HOURS_MS = 43_200_000;

for (
  const { what, gapMs, hasUnconfirmedRequest = false, seconds } of [
    { what: "a block of 40 s lengthens leases to three gaps", gapMs: 40_000, seconds: 120 },
    { what: "a block of an hour lengthens leases to 15 minutes", gapMs: 3_600_000, seconds: 900 },
    { what: "a lease that has not expired lengthens no lease", gapMs: 29_000, seconds: 0 },
    {
      what: "a lease that expired after a failed renewal lengthens no lease",
      gapMs: 40_000,
      hasUnconfirmedRequest: true,
      seconds: 0,
    },
  ]
) {
  test(`sqs: ${what}`, async () => {
    const clock = fakeClock();
    const lengths = new LeaseLengths(clock);
    const receipt: Receipt = {
      native: {} as Receipt["native"],
      renewedAtMs: clock.elapsed(),
      hiddenUntilMs: clock.elapsed() + LEASE_MS,
      maxHiddenUntilMs: clock.elapsed() + TWELVE_HOURS_MS,
      hasUnconfirmedRequest,
    };
    await clock.advance(gapMs);
    lengths.observe("reports", receipt);
    assert.equal(lengths.secondsFor("reports"), seconds);
    assert.equal(lengths.secondsFor("orders"), 0);
  });
}
