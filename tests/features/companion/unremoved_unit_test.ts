/**
 * Tests how a delivery is recognized as the message of a timer that is not yet removed
 * (`features/companion/timers/unremoved.ts`).
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { EnvelopeCodec } from "@bq/core/codec";
import { fakeClock } from "@bq/core/testing";
import type { Delivery } from "@bq/core/transport";
import { PendingRemovals } from "../../../features/companion/timers/unremoved.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";

for (const length of [10, 60_000]) {
  test(`of two messages with the same ${length} bytes of data, only the claimed one waits`, async () => {
    const [claimed, other] = [0, 1].map(() =>
      bytes(JSON.stringify(EnvelopeCodec.make("urn:babel:a:b", { text: "x".repeat(length) })))
    );
    const removals = new PendingRemovals(fakeClock());
    const waitOf = (body: Uint8Array) => removals.waitOf({ delivery: { body } as Delivery });
    const markRemoved = removals.add([{ body: claimed! }]);

    assert.equal(waitOf(other!), undefined);
    const wait = waitOf(claimed!.slice());
    assert.ok(wait instanceof Promise);
    markRemoved();
    await wait;
    assert.equal(waitOf(claimed!), undefined);
  });
}
