/**
 * Tests the `wide` option of `readEnvelope()` (`core/reading.ts`). A _wide_ reading also rejects
 * two things, anywhere in the body, that `JSON.parse` accepts but strict decoders do not: a number
 * that overflows a double, and an escaped lone surrogate.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { bytes } from "../fixtures/bytes.ts";
import { readEnvelope } from "../../core/reading.ts";
import { test } from "../fixtures/harness.ts";

const META = '"meta":{"id":"i","queue":"q","lang":"go","schema_version":1,"created_at":0}';
const withData = (data: string): string =>
  `{"job":"urn:a:b:c","trace_id":"t","data":${data},${META},"attempts":0}`;
const withUnknownField = (value: string): string => `{"job":"urn:a:b:c","x":${value},"attempts":0}`;

function statusOf(body: string, { wide }: { wide: boolean }): string {
  return readEnvelope(bytes(body), { wide }).validate().status;
}

const REJECTED_ONLY_IF_WIDE = [
  { what: "an overflowing exponent outside data", body: withUnknownField("1e400") },
  { what: "a nested negative overflow outside data", body: withUnknownField("[[-1E+400]]") },
  { what: "a 310-digit integer outside data", body: withUnknownField("9".repeat(310)) },
  { what: "a lone high surrogate outside data", body: withUnknownField('"\\ud83d"') },
  { what: "a lone low surrogate in a key outside data", body: withUnknownField('{"\\uDE00":1}') },
  {
    what: "a lone surrogate before a valid pair",
    body: withUnknownField('"\\ud83d\\ud83d\\ude00"'),
  },
  { what: "a lone surrogate in a value of data", body: withData('{"x":"\\ud800"}') },
  { what: "a lone surrogate in a key of data", body: withData('{"\\udfff":1}') },
];

for (const { what, body } of REJECTED_ONLY_IF_WIDE) {
  test(`a body with ${what} is poison only in a wide reading`, () => {
    assert.equal(statusOf(body, { wide: true }), "poison");
    assert.equal(statusOf(body, { wide: false }), "ok");
  });
}

const VALID_LOOKALIKES = [
  { what: "a surrogate pair outside data", body: withUnknownField('"\\ud83d\\ude00"') },
  { what: "an escaped backslash before ud83d outside data", body: withUnknownField('"\\\\ud83d"') },
  { what: "1e400 inside a string", body: withUnknownField('"1e400"') },
  { what: "1e308, which fits a double", body: withUnknownField("1e308") },
  { what: "an upper-case surrogate pair in data", body: withData('{"x":"\\uD83D\\uDE00"}') },
  { what: "an escaped backslash before ud800 in data", body: withData('{"x":"\\\\ud800"}') },
];

for (const { what, body } of VALID_LOOKALIKES) {
  test(`a wide reading accepts ${what}`, () => {
    assert.equal(statusOf(body, { wide: true }), "ok");
  });
}

test("a number in data that overflows a double is poison with or without the wide option", () => {
  assert.equal(statusOf(withData('{"x":1e400}'), { wide: true }), "poison");
  assert.equal(statusOf(withData('{"x":1e400}'), { wide: false }), "poison");
});

test("a wide reading tells a lone surrogate from a pair at the end of a 12 MB string", () => {
  const withLongString = (escapes: string): string =>
    withData(`{"x":"${"a".repeat(12e6)}${escapes}"}`);
  assert.equal(statusOf(withLongString("\\ud83d\\ude00"), { wide: true }), "ok");
  assert.equal(statusOf(withLongString("\\ud83d"), { wide: true }), "poison");
});

test("a wide reading refuses an unterminated string of a million escaped quotes", () => {
  assert.equal(statusOf(withData(`{"x":"\\ud800${'\\"'.repeat(1e6)}}`), { wide: true }), "poison");
});
