/**
 * Which arrivals count as repeats.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import type { PulsarReceived } from "../../../transports/pulsar/message.ts";
import { DuplicateDetector } from "../../../transports/pulsar/receiving/repeats.ts";
import { test } from "../../fixtures/harness.ts";

function at(entry: number, redeliveryCount: number = 0): PulsarReceived {
  const stored = {
    partition: 0n,
    position: [1n, BigInt(entry)],
    batch: undefined,
    chunked: false,
  } as const;
  return {
    id: entry,
    stored,
    redeliveryCount,
    payload: new Uint8Array(),
    properties: {},
    key: undefined,
  };
}

test("the redelivery after a negative acknowledgement is no repeat", () => {
  const repeats = new DuplicateDetector();
  assert.deepEqual([at(1), at(1, 1), at(1)].map((one) => repeats.arrived(one)), [
    false,
    false,
    true,
  ]);
});

test("a replay is noticed that begins far behind the latest arrivals", () => {
  const repeats = new DuplicateDetector();
  const all = Array.from({ length: 50_000 }, (_, entry) => at(entry));
  assert.ok(!all.some((one) => repeats.arrived(one)));
  assert.ok(all.slice(10_001, 10_201).some((one) => repeats.arrived(one)));
});
