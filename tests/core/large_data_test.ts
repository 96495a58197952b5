/**
 * Tests that `readEnvelope()` (`core/reading.ts`) validates all of a large `data`. One value that
 * nests too deeply or overflows a double makes the body _poison_ (invalid), wherever the value is.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { readEnvelope } from "@bq/core/codec";
import { bytes } from "../fixtures/bytes.ts";
import { test } from "../fixtures/harness.ts";
import { canonicalBodies } from "./documents.ts";

const nestedArrays = (levels: number): string => "[".repeat(levels) + "]".repeat(levels);

// The envelope and `data` use two of the 1,000 levels allowed. The largest double is about 1.8e308.
const VALUES_BY_STATUS = {
  poison: ["1e400", "-1E+400", "1.5e0400", "9".repeat(400), '1e400,"n":1', nestedArrays(999)],
  ok: [
    "7",
    "1e308",
    "1e-400",
    '"1e400"',
    "9".repeat(308),
    nestedArrays(998),
    `"${nestedArrays(999)}"`,
  ],
};

/** Yields large bodies with the value first or last in `data`, at eight byte alignments. */
function* bodiesWith(value: string): Generator<{ layout: string; body: Uint8Array }> {
  for (let shift = 0; shift < 8; shift++) {
    const pad = `"pad":"${"\u00e9".repeat(3_000)}${"x".repeat(shift)}"`;
    const dataByPosition = { first: `{"n":${value},${pad}}`, last: `{${pad},"n":${value}}` };
    for (const [position, data] of Object.entries(dataByPosition)) {
      const layout = `${position} in data, shifted by ${shift}`;
      yield { layout, body: bytes(canonicalBodies(data)) };
      yield {
        layout: `${layout}, in an offset view`,
        body: bytes(` ${canonicalBodies(data)}`).subarray(1),
      };
      yield {
        layout: `${layout}, with a multibyte job and queue`,
        body: bytes(canonicalBodies(data).replace(/"(job|queue)":"/g, `$&${"\u20ac".repeat(20)}`)),
      };
    }
  }
}

for (const [status, values] of Object.entries(VALUES_BY_STATUS)) {
  test(`a large body is ${status} with ${status === "ok" ? "a valid" : "an invalid"} value at either end of data`, () => {
    for (const value of values) {
      for (const { layout, body } of bodiesWith(value)) {
        const actual = readEnvelope(body).validate().status;
        assert.equal(actual, status, `got ${actual} for ${value.slice(0, 20)} (${layout})`);
      }
    }
  });
}
