/**
 * Checks the conformance sections `cases` and `data_shape` against `core/codec.ts` and
 * `core/reading.ts`: which envelopes are accepted, what their fields decode to, and how `data` is
 * encoded.
 *
 * Applications read a body with `EnvelopeCodec` and workers with `readEnvelope()`, so both are
 * checked.
 *
 * @module
 */

import assert from "node:assert/strict";
import { EnvelopeCodec } from "../../../../core/codec.ts";
import { readEnvelope } from "../../../../core/reading.ts";
import { assertSameJson, follow, isRecord, record, string } from "../json.ts";
import type { CaseCheck } from "../run.ts";
import { compact, scanMembers } from "../scan.ts";
import { assertAt, bodyOf, decodeBoth, encodeAll, isComplete } from "./codec.ts";

/**
 * Section `cases`: only a valid body is accepted, and it decodes to the fields in `expect`.
 * Contract: C82.
 */
export const checkCase: CaseCheck = (item, suite) => {
  const body = bodyOf(item, suite);
  const { envelope } = decodeBoth(body);
  const accepted = envelope !== undefined && EnvelopeCodec.accepts(envelope);
  assertSameJson(accepted, item.value["valid"], "acceptance by the codec");
  assertSameJson(isComplete(body), item.value["valid"], "acceptance by the worker");
  if (!accepted) return;
  assertSameJson(EnvelopeCodec.reject(envelope), null, "the result of reject()");
  for (const [name, expected] of Object.entries(record(item.value, "expect"))) {
    if (name === "urn") {
      assertSameJson(EnvelopeCodec.urn(envelope), expected, "the codec's URN");
      assertSameJson(readEnvelope(body).urn, expected, "the worker's URN");
      assert.equal(follow(envelope, "/job").found, true, "the decoded envelope has no 'job'");
      assert.equal(follow(envelope, "/urn").found, false, "decode() kept the 'urn' alias");
    } else if (name === "dead_letter") {
      assert.ok(isRecord(expected), "the expected dead_letter is not an object");
      for (const [key, value] of Object.entries(expected)) {
        assertAt(envelope, `/dead_letter/${key}`, value);
      }
    } else {
      const pointer = POINTERS.get(name);
      assert.ok(pointer !== undefined, `the runner does not know the expectation '${name}'`);
      assertAt(envelope, pointer, expected);
    }
  }
};

/** The JSON pointer to the envelope field that each key of `expect` describes. */
const POINTERS: ReadonlyMap<string, string> = new Map([
  ["data", "/data"],
  ["attempts", "/attempts"],
  ["trace_id", "/trace_id"],
  ["meta", "/meta"],
  ["id", "/meta/id"],
  ["queue", "/meta/queue"],
  ["lang", "/meta/lang"],
  ["schema_version", "/meta/schema_version"],
  ["created_at", "/meta/created_at"],
]);

/**
 * Section `data_shape`. In mode `decode`, a body is accepted only if the case marks it as valid. In
 * mode `encode`, every encoder writes the expected JSON for `data`. Contract: C84.
 */
export const checkDataShape: CaseCheck = (item, suite) => {
  const mode = string(item.value, "mode");
  if (mode === "decode") {
    const body = bodyOf(item, suite);
    const { envelope } = decodeBoth(body);
    const accepted = envelope !== undefined && EnvelopeCodec.accepts(envelope);
    assertSameJson(accepted, item.value["valid"], "acceptance by the codec");
    assertSameJson(isComplete(body), item.value["valid"], "acceptance by the worker");
    return;
  }
  assert.equal(mode, "encode", `unknown mode '${mode}'`);
  const expected = string(item.value, "expect_encoded_data_json");
  for (const encoded of encodeAll(item.value)) {
    const data = scanMembers(encoded).filter(({ name }) => name === "data");
    assertSameJson(data.length, 1, "the number of 'data' members");
    assertSameJson(compact(data[0]!.valueText), expected, "the encoded 'data'");
  }
};
