/**
 * Tests the data check of `EnvelopeCodec.make()` (`assertWritable()` in `core/json.ts`). It avoids
 * serializing plain data, but must refuse exactly the values that the serializer `toJson()`
 * refuses.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import * as fc from "fast-check";
import { toJson } from "../../core/json.ts";
import { EnvelopeCodec } from "../../core/mod.ts";
import { test } from "../fixtures/harness.ts";

const URN = "urn:babel:orders:created";

function errorTextOf(work: () => unknown): string | undefined {
  try {
    work();
  } catch (error) {
    return String(error);
  }
}

test("make() refuses the same data as toJson(), with the same error message", async () => {
  const cycle: unknown[] = [];
  cycle.push(cycle, cycle);
  const edgeCases = fc.constantFrom<unknown>(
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
  const anyValue = fc.anything({
    withBigInt: true,
    withBoxedValues: true,
    withDate: true,
    withMap: true,
    withNullPrototype: true,
    withTypedArray: true,
  });
  await fc.assert(
    fc.property(fc.oneof(edgeCases, anyValue, fc.jsonValue()), (value) => {
      for (const data of [{ value }, { list: [value] }]) {
        assert.equal(
          errorTextOf(() => EnvelopeCodec.make(URN, data)),
          errorTextOf(() => toJson(data, "/data")),
        );
      }
    }),
    { numRuns: 1_000 },
  );
});

test("make() and fromMessage() do not call JSON.stringify for plain data", () => {
  const data = { lines: [{ sku: "a", cents: 1.5, isGift: false, note: null, tag: undefined }] };
  const { stringify } = JSON;
  let stringifyCalls = 0;
  JSON.stringify = (value) => {
    stringifyCalls++;
    return stringify(value);
  };
  try {
    EnvelopeCodec.make(URN, data, { meta: { tenant: "ada" } });
    EnvelopeCodec.fromMessage({ getBabelUrn: () => URN, toPayload: () => data });
  } finally {
    JSON.stringify = stringify;
  }
  assert.equal(stringifyCalls, 0);
});

test("encode() sees nested data that changed after make(), and checks it again", () => {
  const line = { cents: 1 };
  const envelope = EnvelopeCodec.make(URN, { line });
  line.cents = 2;
  assert.match(EnvelopeCodec.encode(envelope), /"cents":2/);
  line.cents = NaN;
  assert.throws(() => EnvelopeCodec.encode(envelope), { code: "invalid_data" });
});

test("make() refuses data with a getter that throws only on the first read", () => {
  let reads = 0;
  const get = () => {
    reads++;
    if (reads === 1) assert.fail("not yet");
    return true;
  };
  const data = Object.defineProperty({}, "late", { get, enumerable: true });
  assert.throws(() => EnvelopeCodec.make(URN, data), { code: "invalid_data" });
});
