/**
 * A large `data` is validated whole: one deep or infinite value anywhere in it decides.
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

const nested = (levels: number): string => "[".repeat(levels) + "]".repeat(levels);

const VALUES = {
  poison: ["1e400", "-1E+400", "1.5e0400", "9".repeat(400), '1e400,"n":1', nested(999)],
  ok: ["7", "1e308", "1e-400", '"1e400"', "9".repeat(308), nested(998), `"${nested(999)}"`],
};

/** Large bodies with the value first and last in `data`, at every alignment. */
function* bodiesWith(value: string): Generator<Uint8Array> {
  for (let shift = 0; shift < 8; shift++) {
    const pad = `"pad":"${"\u00e9".repeat(3_000)}${"x".repeat(shift)}"`;
    for (const data of [`{"n":${value},${pad}}`, `{${pad},"n":${value}}`]) {
      yield bytes(canonicalBodies(data));
      yield bytes(` ${canonicalBodies(data)}`).subarray(1);
      yield bytes(canonicalBodies(data).replace(/"(job|queue)":"/g, `$&${"\u20ac".repeat(20)}`));
    }
  }
}

for (const [status, values] of Object.entries(VALUES)) {
  test(`a large body is ${status} wherever the deciding value stands`, () => {
    for (const value of values) {
      for (const body of bodiesWith(value)) {
        assert.equal(readEnvelope(body).validate().status, status, value.slice(0, 20));
      }
    }
  });
}
