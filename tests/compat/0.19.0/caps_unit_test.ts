/**
 * Reads the records of shared caps that release 0.19.0 stores. In each, a worker holds two of three
 * permits. The records are frozen: never write them again.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { key, peakOf, withFleet } from "../../features/companion/fleet_fixture.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import records from "./stored_caps.json" with { type: "json" };

const CAPS = {
  "a queue's cap": { shared: { max: 3 } },
  "a key's cap under a name": { key, shared: { name: "ocr", perKey: 3 } },
};

for (const [what, concurrency] of Object.entries(CAPS)) {
  test(`the record of ${what} from 0.19.0 leaves one permit, until its worker is found dead`, () =>
    withFleet(async (fleet) => {
      await fleet.store.put(records.map((record) => ({ ...record, data: bytes(record.data) })));
      fleet.start({ concurrency });
      await fleet.publish(30, () => ({ key: "acme", ms: 1_000 }));
      await fleet.clock.advance(14_000);
      assert.equal(peakOf(fleet.runs), 1);
      await fleet.clock.advance(3_000);
      assert.equal(peakOf(fleet.runs), 3);
    }));
}
