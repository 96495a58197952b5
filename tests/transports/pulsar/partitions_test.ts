/**
 * Tests `transports/pulsar/connecting/partitions.ts`, on a fake clock.
 *
 * A confirmation with a new _ledger_ (Pulsar's segment of storage) may mean that the topic was
 * deleted. So `verify()` waits up to 2 s for a _lookup_ of the topic's partition count.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import { Partitions } from "../../../transports/pulsar/connecting/partitions.ts";
import { test } from "../../fixtures/harness.ts";

test("after a lookup times out, verify() does not wait again until the admin API has answered", async () => {
  const clock = fakeClock();
  const lookups: PromiseWithResolvers<number>[] = [];
  const partitions = new Partitions(() => {
    lookups.push(Promise.withResolvers());
    return lookups.at(-1)!.promise;
  }, clock);
  /** Returns whether `verify()` waits, and advances the clock past the lookup's timeout. */
  const waitsForLedger = async (ledger: number): Promise<boolean> => {
    let isWaiting = true;
    void Promise.resolve(partitions.verify(0, ledger)).then(() => isWaiting = false);
    await clock.advance(1);
    const hasWaited = isWaiting;
    await clock.advance(2_000);
    return hasWaited;
  };

  // The first lookup times out. The next ledger then neither waits nor starts a lookup.
  assert.equal(await waitsForLedger(1), true);
  assert.equal(await waitsForLedger(2), false);
  assert.equal(lookups.length, 1);

  // A failed lookup may be retried after 10 s, but `verify()` does not wait for the retry.
  lookups[0]!.reject(new Error("no answer in time"));
  await clock.advance(1);
  await clock.advance(10_000);
  assert.equal(await waitsForLedger(2), false);

  // The admin API answers the retry, so a new ledger waits again.
  lookups.at(-1)!.resolve(3);
  await clock.advance(1);
  assert.equal(await waitsForLedger(3), true);
});
