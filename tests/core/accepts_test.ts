/**
 * Tests `EnvelopeCodec.urn()`, `accepts()` and `reject()` (`core/codec.ts`), which inspect a
 * decoded envelope. `reject()` returns the reason why an envelope is not accepted, or null.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { inspect } from "node:util";
import { EnvelopeCodec } from "../../core/codec.ts";
import { test } from "../fixtures/harness.ts";

const COMPLETE = {
  job: "urn:babel:shop:paid",
  trace_id: "t",
  data: {},
  meta: { schema_version: 1 },
  attempts: 0,
};

// Contract: C99.
test("EnvelopeCodec.urn() returns the first non-blank string of job and urn, or an empty string", () => {
  assert.equal(EnvelopeCodec.urn({ job: "j", urn: "u" }), "j");
  assert.equal(EnvelopeCodec.urn({ job: " j " }), " j ");
  assert.equal(EnvelopeCodec.urn({ job: " ", urn: "u" }), "u");
  assert.equal(EnvelopeCodec.urn({ job: 7, urn: "u" }), "u");
  assert.equal(EnvelopeCodec.urn({ job: "", urn: "\t" }), "");
});

// Contract: C99.
test("EnvelopeCodec.urn() returns an empty string for a value without its own job or urn", () => {
  for (const value of [null, undefined, 7, "job", [], Object.create({ job: "j" }), new Map()]) {
    assert.equal(EnvelopeCodec.urn(value), "", `found a URN in ${inspect(value)}`);
  }
});

const ACCEPTED = [
  { what: "only the required fields", envelope: COMPLETE },
  { what: "negative attempts", envelope: { ...COMPLETE, attempts: -1 } },
  { what: "attempts of 1.0", envelope: { ...COMPLETE, attempts: 1.0 } },
  { what: "a no-break space as its trace_id", envelope: { ...COMPLETE, trace_id: "\u00a0" } },
  {
    what: "an unknown field and wrongly typed optional meta fields",
    envelope: {
      ...COMPLETE,
      x: 1,
      meta: { schema_version: 1, id: 7, queue: null, lang: [], created_at: "x" },
    },
  },
  { what: "urn in place of job", envelope: { ...COMPLETE, job: undefined, urn: "u" } },
  { what: "a dead_letter that is not an object", envelope: { ...COMPLETE, dead_letter: "odd" } },
];

for (const { what, envelope } of ACCEPTED) {
  test(`EnvelopeCodec.accepts() and reject() accept an envelope with ${what}`, () => {
    assert.equal(EnvelopeCodec.accepts(envelope), true);
    assert.equal(EnvelopeCodec.reject(envelope), null);
  });
}

// Contract: C41.
test("EnvelopeCodec.reject() names the first field that is missing or invalid", () => {
  // The order of the checks is: URN, `meta`, `schema_version`, `data`, `trace_id`, `attempts`.
  const cases = [
    { envelope: { ...COMPLETE, job: " " }, reason: "missing_urn" },
    { envelope: {}, reason: "missing_urn" },
    { envelope: { job: "u" }, reason: "missing_meta" },
    { envelope: { ...COMPLETE, meta: null }, reason: "missing_meta" },
    { envelope: { ...COMPLETE, meta: [] }, reason: "missing_meta" },
    { envelope: { ...COMPLETE, meta: {}, data: [] }, reason: "unsupported_schema_version" },
    {
      envelope: { ...COMPLETE, meta: { schema_version: 2 } },
      reason: "unsupported_schema_version",
    },
    {
      envelope: { ...COMPLETE, meta: { schema_version: true } },
      reason: "unsupported_schema_version",
    },
    {
      envelope: { ...COMPLETE, meta: { schema_version: "1" } },
      reason: "unsupported_schema_version",
    },
    { envelope: { ...COMPLETE, data: [], trace_id: "" }, reason: "invalid_data" },
    { envelope: { ...COMPLETE, data: null }, reason: "invalid_data" },
    { envelope: { ...COMPLETE, data: "{}" }, reason: "invalid_data" },
    {
      envelope: { ...COMPLETE, trace_id: " \t\n\v\f\r", attempts: "0" },
      reason: "missing_trace_id",
    },
    { envelope: { ...COMPLETE, trace_id: 7 }, reason: "missing_trace_id" },
    { envelope: { ...COMPLETE, attempts: 1.5 }, reason: "invalid_attempts" },
    { envelope: { ...COMPLETE, attempts: "1" }, reason: "invalid_attempts" },
    { envelope: { ...COMPLETE, attempts: true }, reason: "invalid_attempts" },
    { envelope: { ...COMPLETE, attempts: undefined }, reason: "invalid_attempts" },
  ];
  for (const { envelope, reason } of cases) {
    const json = JSON.stringify(envelope);
    const actual = EnvelopeCodec.reject(envelope);
    assert.equal(actual, reason, `expected ${reason}, got ${actual} for ${json}`);
    assert.ok(!EnvelopeCodec.accepts(envelope), `accepted ${json}`);
  }
});

test("EnvelopeCodec.accepts() returns false for a value that is not a JSON object", () => {
  for (const value of [null, undefined, 7, "x", []]) {
    assert.ok(!EnvelopeCodec.accepts(value), `accepted ${inspect(value)}`);
  }
});

// Contract: C98.
test("EnvelopeCodec has the same methods as in the other SDKs", () => {
  for (const name of ["make", "fromMessage", "encode", "decode", "urn", "accepts"]) {
    const method = (EnvelopeCodec as unknown as Record<string, unknown>)[name];
    assert.equal(typeof method, "function", `${name} is ${typeof method}`);
  }
});

// Contract: C98.
test("EnvelopeCodec is frozen", () => {
  assert.ok(Object.isFrozen(EnvelopeCodec));
});

function throwOnAccess(): never {
  throw new Error("not for you");
}

const revoked = Proxy.revocable({}, {});
revoked.revoke();

const UNREADABLE = [
  {
    what: "the job getter throws",
    envelope: Object.defineProperty({}, "job", { get: throwOnAccess }),
  },
  {
    what: "the meta getter throws",
    envelope: Object.defineProperty({ job: "j" }, "meta", { get: throwOnAccess }),
  },
  {
    what: "the schema_version getter throws",
    envelope: {
      job: "j",
      meta: Object.defineProperty({}, "schema_version", { get: throwOnAccess }),
    },
  },
  { what: "meta is a revoked proxy", envelope: { job: "j", meta: revoked.proxy } },
  {
    what: "the envelope is a proxy whose traps throw",
    envelope: new Proxy({}, {
      getOwnPropertyDescriptor: throwOnAccess,
      get: throwOnAccess,
      has: throwOnAccess,
    }),
  },
  { what: "the envelope is a revoked proxy", envelope: revoked.proxy },
  { what: "data is a revoked proxy", envelope: { ...COMPLETE, data: revoked.proxy } },
];

for (const { what, envelope } of UNREADABLE) {
  test(`EnvelopeCodec.urn(), accepts() and reject() do not throw if ${what}`, () => {
    assert.equal(EnvelopeCodec.accepts(envelope), false);
    // An envelope that cannot be read counts as having no URN.
    assert.equal(EnvelopeCodec.reject(envelope), "missing_urn");
    assert.equal(typeof EnvelopeCodec.urn(envelope), "string");
  });
}
