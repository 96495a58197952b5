/**
 * Reads the record of a shared cap that release 0.20.0 stores. A worker with a lease of 90 seconds
 * holds two of three permits. The record is frozen: never write it again.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { peakOf, withFleet } from "../../features/companion/fleet_fixture.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import records from "./stored_cap_lease.json" with { type: "json" };

test("a cap's record from 0.20.0 leaves one permit, until its worker's lease is over", () =>
  withFleet(async (fleet) => {
    await fleet.store.put(records.map((record) => ({ ...record, data: bytes(record.data) })));
    fleet.start({ concurrency: { shared: { max: 3 } } });
    await fleet.publish(12, () => ({ ms: 10_000 }));
    await fleet.clock.advance(88_000);
    assert.equal(peakOf(fleet.runs), 1);
    await fleet.clock.advance(5_000);
    assert.equal(peakOf(fleet.runs), 3);
    await fleet.clock.advance(10_000);
  }));
