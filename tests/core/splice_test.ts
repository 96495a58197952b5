/**
 * Tests `reemit()`, `reemitText()` and `resetForRedrive()` (`core/splice.ts`), which edit a body's
 * text without reserializing it.
 *
 * `canonical: true` claims that the body is laid out as the encoder writes it, so that only its end
 * needs editing. _Forbidden_ fields, such as `timestamp` and `meta.ts`, are removed by an edit.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { inspect } from "node:util";
import { bytes, text } from "../fixtures/bytes.ts";
import { EnvelopeCodec } from "../../core/codec.ts";
import { deadLetterBlock } from "../../core/dead_letter.ts";
import { type Edit, reemit, reemitText, resetForRedrive } from "../../core/splice.ts";
import { test } from "../fixtures/harness.ts";
import { canonicalBodies } from "./documents.ts";

const BLOCK = deadLetterBlock({
  reason: "failed",
  error: new Error("no stock"),
  originalQueue: "shop",
  attempts: 3,
  failedAtMs: 1760000005000,
});
const BLOCK_FIELD = `"dead_letter":${JSON.stringify(BLOCK)}`;

/** Returns the edited body, and asserts that `reemitText()` and `reemit()` agree. */
function checkedReemit(body: string, edit: Edit): string {
  const json = reemitText(body, edit);
  assert.equal(text(reemit(bytes(body), edit)), json);
  return json;
}

function assertEdits(cases: readonly { body: string; edit: Edit; expected: string }[]): void {
  for (const { body, edit, expected } of cases) {
    // Including the inputs makes the printed difference identify the case.
    assert.deepEqual({ body, edit, result: checkedReemit(body, edit) }, {
      body,
      edit,
      result: expected,
    });
  }
}

test("reemit() changes the digits of attempts and nothing else", () => {
  const data = '{"a":1.0,"b":12345678901234567890,"c":1E2,"2":"\\u00e9","1":[-0,"\\/"],"a":2}';
  const counts = [
    { before: "0", after: 1 },
    { before: "9", after: 10 },
    { before: "10", after: 0 },
    { before: "-4", after: 1 },
    { before: "99", after: 100 },
  ];
  for (const { before, after } of counts) {
    const expected = canonicalBodies(data, String(after));
    assert.equal(checkedReemit(canonicalBodies(data, before), { attempts: after }), expected);
    const canonicalEdit = { attempts: after, canonical: true };
    assert.equal(checkedReemit(canonicalBodies(data, before), canonicalEdit), expected);
  }
});

test("reemit() changes attempts in a canonical body with multibyte characters", () => {
  const body = canonicalBodies('{"t":"\u00e9\u2615\u{1f600}"}', "0");
  assert.equal(checkedReemit(body, { attempts: 12, canonical: true }), body.replace(/0\}$/, "12}"));
});

// Contract: G3.
test("reemit() preserves unknown and repeated fields, their order, and whitespace within a field", () => {
  assertEdits([
    {
      body: '{"x":1e400,"attempts":0,"job":"u"}',
      edit: { attempts: 1 },
      expected: '{"x":1e400,"attempts":1,"job":"u"}',
    },
    {
      body: '{"attempts":0,"job":"u","attempts":4}',
      edit: { attempts: 5 },
      expected: '{"attempts":0,"job":"u","attempts":5}',
    },
    {
      body: '{"job":"u","attempt\\u0073":4}',
      edit: { attempts: 5 },
      expected: '{"job":"u","attempt\\u0073":5}',
    },
    {
      body: ' {"job" : "u", "attempts" : 4 }\n',
      edit: { attempts: 5 },
      expected: '{"job" : "u","attempts" : 5}',
    },
    {
      body: '{"job":"u","attempts":null}',
      edit: { attempts: 1 },
      expected: '{"job":"u","attempts":1}',
    },
    {
      body: '{"job":"u","meta":{"attempts2":1,"ext":{"ts":1}},"attempts":0}',
      edit: {},
      expected: '{"job":"u","meta":{"attempts2":1,"ext":{"ts":1}},"attempts":0}',
    },
    { body: "{}", edit: {}, expected: "{}" },
    { body: " { } ", edit: {}, expected: "{}" },
  ]);
});

test("reemit() adds a missing attempts field at the end, or before dead_letter", () => {
  assertEdits([
    { body: "{}", edit: { attempts: 1 }, expected: '{"attempts":1}' },
    { body: '{"job":"u"}', edit: { attempts: 1 }, expected: '{"job":"u","attempts":1}' },
    {
      body: '{"job":"u","dead_letter":{},"x":1}',
      edit: { attempts: 1 },
      expected: '{"job":"u","attempts":1,"dead_letter":{},"x":1}',
    },
    {
      body: '{"job":"u"}',
      edit: { attempts: 1, deadLetter: BLOCK },
      expected: `{"job":"u","attempts":1,${BLOCK_FIELD}}`,
    },
  ]);
});

test("reemit() adds, replaces, removes or keeps dead_letter, as the edit specifies", () => {
  assertEdits([
    {
      body: canonicalBodies("{}", "2"),
      edit: { attempts: 3, deadLetter: BLOCK },
      expected: canonicalBodies("{}", `3,${BLOCK_FIELD}`),
    },
    {
      body: canonicalBodies("{}", "2"),
      edit: { deadLetter: BLOCK },
      expected: canonicalBodies("{}", `2,${BLOCK_FIELD}`),
    },
    {
      body: canonicalBodies("{}", "2"),
      edit: { deadLetter: BLOCK, canonical: true },
      expected: canonicalBodies("{}", `2,${BLOCK_FIELD}`),
    },
    {
      body: canonicalBodies("{}", "2"),
      edit: { attempts: 3, deadLetter: BLOCK, canonical: true },
      expected: canonicalBodies("{}", `3,${BLOCK_FIELD}`),
    },
    {
      body: '{"dead_letter":{"a":1},"job":"u"}',
      edit: { deadLetter: BLOCK },
      expected: `{${BLOCK_FIELD},"job":"u"}`,
    },
    {
      body: '{"dead_letter":1,"job":"u","dead\\u005fletter":2}',
      edit: { deadLetter: null },
      expected: '{"job":"u"}',
    },
    { body: '{"dead_letter":{}}', edit: { deadLetter: null }, expected: "{}" },
    {
      body: '{"dead_letter":{}}',
      edit: { deadLetter: null, attempts: 0 },
      expected: '{"attempts":0}',
    },
    {
      body: '{"job":"u","dead_letter":{"a":1.0}}',
      edit: {},
      expected: '{"job":"u","dead_letter":{"a":1.0}}',
    },
  ]);
});

test("reemit() moves a valid urn to job if job is invalid, and drops urn if job is valid", () => {
  assertEdits([
    { body: '{"urn":"u"}', edit: {}, expected: '{"job":"u"}' },
    {
      body: '{"x":1,"urn":"\\u0075","attempts":0}',
      edit: { attempts: 1 },
      expected: '{"job":"\\u0075","x":1,"attempts":1}',
    },
    {
      body: '{"job":7,"urn":"u","attempts":0}',
      edit: { attempts: 1 },
      expected: '{"job":"u","attempts":1}',
    },
    { body: '{"job":" \\r","x":1,"urn":"u"}', edit: {}, expected: '{"job":"u","x":1}' },
    { body: '{"job":"j","urn":" ","x":1}', edit: {}, expected: '{"job":"j","x":1}' },
    { body: '{"urn":"a","job":"j","urn":{}}', edit: {}, expected: '{"job":"j"}' },
    { body: '{"urn":"a","urn":"b","x":1}', edit: {}, expected: '{"job":"b","x":1}' },
    { body: '{"job":"a","job":5,"urn":"u"}', edit: {}, expected: '{"job":"a","job":"u"}' },
    { body: '{"job":"\\u00a0","urn":"u"}', edit: {}, expected: '{"job":"\\u00a0"}' },
    {
      body: '{"job":" padded ","attempts":0}',
      edit: { attempts: 1 },
      expected: '{"job":" padded ","attempts":1}',
    },
    { body: '{"job":5,"urn":" "}', edit: {}, expected: '{"job":5,"urn":" "}' },
  ]);
});

// Contract: G3.
test("reemit() removes every occurrence of a forbidden field from the envelope and its meta", () => {
  assertEdits([
    { body: '{"timestamp":1}', edit: {}, expected: "{}" },
    {
      body: '{"timestamp":1,"job":"u","t\\u0069mestamp":2,"attempts":0}',
      edit: { attempts: 1 },
      expected: '{"job":"u","attempts":1}',
    },
    { body: '{"job":"u","timestamp":1,"timestamp":2}', edit: {}, expected: '{"job":"u"}' },
    {
      body: '{"job":"u","meta":{"ts":1,"id":"x","source":2},"meta":{"attempts":1}}',
      edit: {},
      expected: '{"job":"u","meta":{"id":"x"},"meta":{}}',
    },
    {
      body: '{"meta":{"id" : "x" , "max_retries":3}}',
      edit: {},
      expected: '{"meta":{"id" : "x"}}',
    },
    {
      body: '{"meta":[1],"x":{"timestamp":1,"meta":{"ts":1}}}',
      edit: {},
      expected: '{"meta":[1],"x":{"timestamp":1,"meta":{"ts":1}}}',
    },
    {
      body: canonicalBodies('{"a":1},"timestamp":{"b":2}'),
      edit: { attempts: 1 },
      expected: canonicalBodies('{"a":1}', "1"),
    },
    {
      body: canonicalBodies('{"a":1},"urn":"x","z":{}'),
      edit: { attempts: 1 },
      expected: canonicalBodies('{"a":1},"z":{}', "1"),
    },
  ]);
});

const TOO_DEEP = `{"a":${"[".repeat(1000)}${"]".repeat(1000)}}`;
const UNEDITABLE = [
  { what: "an empty body", body: "" },
  { what: "null", body: "null" },
  { what: "an array", body: "[]" },
  { what: "a number", body: "7" },
  { what: "text after the object", body: '{"a":1}x' },
  { what: "a field without a value", body: '{"a":}' },
  { what: "a malformed number", body: '{"a":1e}' },
  { what: "a byte order mark", body: "\ufeff{}" },
  { what: "1,001 levels of nesting", body: TOO_DEEP },
  { what: "a lone surrogate", body: "\ud800" },
];

for (const { what, body } of UNEDITABLE) {
  // Contract: C63.
  test(`reemitText() throws invalid_envelope for ${what}`, () => {
    assert.throws(() => reemitText(body, { attempts: 1 }), {
      name: "BabelQueueError",
      code: "invalid_envelope",
    });
  });
}

// Contract: C63.
test("reemit() throws invalid_envelope for invalid UTF-8", () => {
  assert.throws(() => reemit(Uint8Array.of(0x7b, 0xff, 0x7d), {}), { code: "invalid_envelope" });
});

test("reemit() ignores canonical: true if the body does not end like a canonical body", () => {
  const body = '{"urn":"u","timestamp":1,"attempts":0 }';
  assert.equal(checkedReemit(body, { attempts: 1, canonical: true }), '{"job":"u","attempts":1}');
  for (const fragment of ["", "}", '"attempts":0}']) {
    assert.throws(
      () => reemitText(fragment, { canonical: true }),
      { code: "invalid_envelope" },
      `body: '${fragment}'`,
    );
  }
});

test("reemit() clamps attempts to the range 0 to 2^53-1", () => {
  const largest = canonicalBodies("{}", "9007199254740991");
  assert.equal(
    checkedReemit(canonicalBodies("{}"), { attempts: 2 ** 60, canonical: true }),
    largest,
  );
  assert.equal(checkedReemit(canonicalBodies("{}"), { attempts: -3 }), canonicalBodies("{}", "0"));
});

test("reemit() neither modifies nor shares its input, even if that is a view of a larger buffer", () => {
  const buffer = bytes(`xx${canonicalBodies()}yy`);
  const body = buffer.subarray(2, -2);
  const before = body.slice();
  for (const canonical of [true, false]) {
    // 5 keeps the body's length, and 12 changes it.
    for (const attempts of [5, 12]) {
      const result = reemit(body, { attempts, canonical });
      assert.equal(text(result), canonicalBodies(undefined, String(attempts)));
      assert.deepEqual(body, before);
      assert.notEqual(result.buffer, buffer.buffer);
    }
  }
});

// Contract: C189, C190, C329.
test("resetForRedrive() removes dead_letter and sets attempts to 0 in text, bytes or an object", () => {
  const record = canonicalBodies('{"n":1.0}', `3,${BLOCK_FIELD}`).replace("}}", '},"x":1e400}');
  const reset = canonicalBodies('{"n":1.0}', "0");
  assert.equal(resetForRedrive(canonicalBodies('{"n":1.0}', `3,${BLOCK_FIELD}`)), reset);
  assert.equal(
    text(resetForRedrive(bytes(record))),
    reset.replace(/\}$/, ',"x":1e400}'),
  );

  // An object is copied, and the original is unchanged.
  const envelope = { ...JSON.parse(record), y: 2 };
  const copy = resetForRedrive(envelope);
  assert.deepEqual(Object.keys(copy), ["job", "trace_id", "data", "meta", "attempts", "x", "y"]);
  assert.equal((copy as { attempts?: unknown }).attempts, 0);
  assert.equal(envelope.attempts, 3);
  assert.equal("dead_letter" in envelope, true);
});

// Contract: C189, C190, C329.
test("resetForRedrive() adds attempts if it is missing", () => {
  assert.deepEqual(EnvelopeCodec.decode(resetForRedrive('{"job":"u"}')), { job: "u", attempts: 0 });
});

// Contract: C189, C190, C329.
test("resetForRedrive() throws invalid_envelope for text that is not JSON", () => {
  assert.throws(() => resetForRedrive("not json"), { code: "invalid_envelope" });
});

for (const value of [null, undefined, 5, [], "5"]) {
  test(`resetForRedrive() throws invalid_envelope for ${inspect(value)}`, () => {
    assert.throws(() => resetForRedrive(value as never), { code: "invalid_envelope" });
  });
}

for (const attempts of [5n, Symbol("5"), "5", null]) {
  test(`reemitText() writes 0 if attempts is ${inspect(attempts)}, which is not a number`, () => {
    const edit = { attempts: attempts as unknown as number };
    assert.equal(reemitText('{"job":"u","attempts":7}', edit), '{"job":"u","attempts":0}');
  });
}
