/**
 * `make` checks plain data without writing it, and refuses exactly what writing would.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import fc from "fast-check";
import { toJson } from "../../core/json.ts";
import { EnvelopeCodec } from "../../core/mod.ts";
import { test } from "../fixtures/harness.ts";

const URN = "urn:babel:orders:created";

function refusalOf(work: () => unknown): string | undefined {
  try {
    work();
  } catch (error) {
    return String(error);
  }
}

test("make() refuses what writing its data refuses, in the same words", () => {
  const cycle: unknown[] = [];
  cycle.push(cycle, cycle);
  const odd = fc.constantFrom<unknown>(
    cycle,
    10n ** 400n,
    Symbol("s"),
    Object.assign(() => {}, { toJSON: () => NaN }),
    Object.assign([], { toJSON: assert.fail }),
    {
      get broken() {
        throw new Error("no");
      },
    },
    JSON.parse("[".repeat(1_001) + "]".repeat(1_001)),
  );
  const any = fc.anything({
    withBigInt: true,
    withBoxedValues: true,
    withDate: true,
    withMap: true,
    withNullPrototype: true,
    withTypedArray: true,
  });
  fc.assert(
    fc.property(fc.oneof(odd, any, fc.jsonValue()), (value) => {
      for (const data of [{ value }, { list: [value] }]) {
        assert.equal(
          refusalOf(() => EnvelopeCodec.make(URN, data)),
          refusalOf(() => toJson(data, "/data")),
        );
      }
    }),
    { numRuns: 1_000 },
  );
});

test("make() and fromMessage() write no plain data", () => {
  const data = { lines: [{ sku: "a", cents: 1.5, isGift: false, note: null, tag: undefined }] };
  const { stringify } = JSON;
  let writes = 0;
  JSON.stringify = (value) => (writes++, stringify(value));
  try {
    EnvelopeCodec.make(URN, data, { meta: { tenant: "ada" } });
    EnvelopeCodec.fromMessage({ getBabelUrn: () => URN, toPayload: () => data });
  } finally {
    JSON.stringify = stringify;
  }
  assert.equal(writes, 0);
});

test("encode() writes or refuses data that has changed since make()", () => {
  const line = { cents: 1 };
  const envelope = EnvelopeCodec.make(URN, { line });
  line.cents = 2;
  assert.match(EnvelopeCodec.encode(envelope), /"cents":2/);
  line.cents = NaN;
  assert.throws(() => EnvelopeCodec.encode(envelope), { code: "invalid_data" });
});

test("make() refuses a getter that throws only once", () => {
  let reads = 0;
  const get = () => reads++ > 0 || assert.fail("not yet");
  const data = Object.defineProperty({}, "late", { get, enumerable: true });
  assert.throws(() => EnvelopeCodec.make(URN, data), { code: "invalid_data" });
});
