/**
 * Tests `EnvelopeCodec.decode()` and `decodeLenient()` (`core/codec.ts`, `core/fold.ts`).
 *
 * A message's URN is in `job`, or in its alias `urn`. The _forbidden_ fields are `timestamp` and,
 * in `meta`, `max_retries`, `attempts`, `source` and `ts`.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { inspect } from "node:util";
import { bytes } from "../fixtures/bytes.ts";
import { EnvelopeCodec } from "../../core/codec.ts";
import type { EnvelopeWarning } from "../../core/envelope.ts";
import { readEnvelope } from "../../core/reading.ts";
import { test } from "../fixtures/harness.ts";

interface Decoded {
  readonly envelope: object;
  /** Each warning's code and JSON pointer, separated by a space. */
  readonly warnings: readonly string[];
}

function decode(body: string | Uint8Array): Decoded {
  const warnings: string[] = [];
  const onWarning = ({ code, pointer }: EnvelopeWarning): void =>
    void warnings.push(`${code} ${pointer}`);
  return { envelope: EnvelopeCodec.decode(body, { onWarning }), warnings };
}

function decodeLenient(body: string | Uint8Array): Decoded {
  const warnings: string[] = [];
  const onWarning = ({ code, pointer }: EnvelopeWarning): void =>
    void warnings.push(`${code} ${pointer}`);
  return { envelope: EnvelopeCodec.decodeLenient(body, { onWarning }), warnings };
}

const UNDECODABLE = [
  { what: "an empty body", body: "" },
  { what: "a blank body", body: " " },
  { what: "null", body: "null" },
  { what: "a number", body: "7" },
  { what: "a string", body: '"x"' },
  { what: "an array", body: "[]" },
  { what: "an unclosed object", body: "{" },
  { what: "text after the object", body: '{"job":"u"}x' },
  { what: "a byte order mark", body: '\ufeff{"job":"u"}' },
  { what: "a NaN literal", body: '{"job":"u","a":NaN}' },
  {
    what: "1,001 levels of nesting",
    body: `{"job":"u","a":${"[".repeat(1000)}${"]".repeat(1000)}}`,
  },
  { what: "invalid UTF-8", body: Uint8Array.from([0x7b, 0xff, 0x7d]) },
];

for (const { what, body } of UNDECODABLE) {
  test(`EnvelopeCodec.decode() and decodeLenient() return an empty envelope for ${what}`, () => {
    assert.deepEqual(decode(body), { envelope: {}, warnings: [] });
    assert.deepEqual(decodeLenient(body), { envelope: {}, warnings: [] });
  });
}

const BODIES_WITHOUT_URN = [
  '{"x":1}',
  "{}",
  '{"job":""}',
  '{"job":" \\t"}',
  '{"job":"","urn":"\\n"}',
  '{"urn":5}',
  '{"JOB":"u","Urn":"u"}',
  '{"urn":["u"],"trace_id":"t"}',
];

for (const body of BODIES_WITHOUT_URN) {
  test(`EnvelopeCodec.decode() throws for ${body}, which has no URN, but decodeLenient() returns it`, () => {
    assert.throws(() => decode(body), { name: "BabelQueueError", code: "invalid_envelope" });
    const { envelope, warnings } = decodeLenient(body);
    assert.deepEqual(envelope, JSON.parse(body));
    assert.deepEqual(warnings, []);
    assert.equal(EnvelopeCodec.urn(envelope), "");
    assert.equal(EnvelopeCodec.accepts(envelope), false);
  });
}

test("EnvelopeCodec.decode() throws for an object that has only a forbidden field", () => {
  assert.throws(() => decode('{"timestamp":1}'), { code: "invalid_envelope" });
});

test("EnvelopeCodec.decodeLenient() keeps a job that is not a string, and warns about it", () => {
  assert.deepEqual(decodeLenient('{"job":5}'), {
    envelope: { job: 5 },
    warnings: ["jobIgnored /job"],
  });
});

const ALIAS_CASES = [
  { body: '{"urn":"u"}', envelope: { job: "u" }, warnings: [] },
  { body: '{"x":1,"urn":"u"}', envelope: { job: "u", x: 1 }, warnings: [] },
  { body: '{"job":"","urn":"u"}', envelope: { job: "u" }, warnings: [] },
  { body: '{"job":" \\t","urn":"u"}', envelope: { job: "u" }, warnings: [] },
  { body: '{"job":"\\u00a0","urn":"u"}', envelope: { job: "\u00a0" }, warnings: ["urnAlias /urn"] },
  { body: '{"job":"j","urn":"u"}', envelope: { job: "j" }, warnings: ["urnAlias /urn"] },
  { body: '{"job":"j","urn":" "}', envelope: { job: "j" }, warnings: ["urnAlias /urn"] },
  { body: '{"job":"j","urn":{}}', envelope: { job: "j" }, warnings: ["urnAlias /urn"] },
  { body: '{"job":5,"urn":"u"}', envelope: { job: "u" }, warnings: ["jobIgnored /job"] },
  { body: '{"job":null,"urn":" u "}', envelope: { job: " u " }, warnings: ["jobIgnored /job"] },
  { body: '{"job":[],"urn":"u"}', envelope: { job: "u" }, warnings: ["jobIgnored /job"] },
  {
    body: '{"job":" padded ","trace_id":" t "}',
    envelope: { job: " padded ", trace_id: " t " },
    warnings: [],
  },
];

for (const { body, envelope, warnings } of ALIAS_CASES) {
  // Contract: C328.
  test(`EnvelopeCodec.decode() of ${body} has the URN in job, as the first field, and no urn`, () => {
    const decoded = decode(body);
    assert.deepEqual(decoded, { envelope, warnings });
    assert.equal(Object.keys(decoded.envelope)[0], "job");
  });
}

// Contract: C33.
test("EnvelopeCodec.decode() removes forbidden fields, each with a warning", () => {
  const body = '{"job":"u","timestamp":null,"meta":{"ts":1,"id":"x","source":{},"attempts":2,' +
    '"max_retries":3,"TS":4},"data":{"timestamp":1,"meta":{"ts":1}}}';
  const { envelope, warnings } = decode(body);
  assert.deepEqual(envelope, {
    job: "u",
    meta: { id: "x", TS: 4 },
    data: { timestamp: 1, meta: { ts: 1 } },
  });
  assert.deepEqual([...warnings].sort(), [
    "forbiddenKey /meta/attempts",
    "forbiddenKey /meta/max_retries",
    "forbiddenKey /meta/source",
    "forbiddenKey /meta/ts",
    "forbiddenKey /timestamp",
  ]);
  // `encode()` would throw if a forbidden field remained.
  assert.equal(typeof EnvelopeCodec.encode({ ...envelope }), "string");
});

test("EnvelopeCodec.decode() keeps unknown fields, whatever their names", () => {
  const body = '{"x":[1],"job":"u","__proto__":{"a":1},"constructor":null,"meta":{"__proto__":2,' +
    '"ext":{"b":[]}},"urn":"gone"}';
  const { envelope } = decode(body);
  assert.deepEqual(Object.keys(envelope), ["x", "job", "__proto__", "constructor", "meta"]);
  assert.equal(Object.getPrototypeOf(envelope), Object.prototype);
  assert.equal(
    EnvelopeCodec.encode({ ...envelope }),
    '{"x":[1],"job":"u","__proto__":{"a":1},"constructor":null,"meta":{"__proto__":2,' +
      '"ext":{"b":[]}}}',
  );
});

test("EnvelopeCodec.decode() returns wrongly typed fields unchanged, without a warning", () => {
  const body = '{"job":"u","trace_id":7,"data":[],"meta":"m","attempts":1.5}';
  assert.deepEqual(decode(body), { envelope: JSON.parse(body), warnings: [] });
});

// Contract: C4, C37.
test("EnvelopeCodec.decode() accepts bytes, whitespace and any order, and keeps a repeated field's last value", () => {
  const body = ' { "attempts" : 2 , "job":"a","data":{"a":1},\n"job":"u","data":{"b":1} } ';
  const envelope = { attempts: 2, job: "u", data: { b: 1 } };
  assert.deepEqual(decode(body).envelope, envelope);
  assert.deepEqual(decode(bytes(body)).envelope, envelope);
});

test("EnvelopeCodec.decode() returns integers beyond 2^53 in data as bigint only with the bigint option", () => {
  const body = '{"job":"u","data":{"n":12345678901234567890,"m":7},"x":12345678901234567890}';
  assert.deepEqual(EnvelopeCodec.decode(body, { bigint: true }), {
    job: "u",
    data: { n: 12345678901234567890n, m: 7 },
    x: 12345678901234567890,
  });
  assert.equal(
    (EnvelopeCodec.decode(body)["data"] as { n: unknown }).n,
    Number("12345678901234567890"),
  );
});

test("EnvelopeCodec.decode() with bigint keeps data exact even if another field has the wrong type", () => {
  const data = '"data":{"n":12345678901234567890,"list":[-9007199254740993]}';
  const exact = { n: 12345678901234567890n, list: [-9007199254740993n] };
  const invalidFields = [
    '"attempts":"3"',
    '"trace_id":7',
    '"meta":[]',
    '"dead_letter":1',
    '"meta":{"created_at":9223372036854775808}',
  ];
  for (const field of invalidFields) {
    const body = `{"job":"u",${data},${field}}`;
    const { status, data: validatedData } = readEnvelope(body, { bigint: true }).validate();
    assert.equal(status, "poison", `a body with ${field} is ${status}`);
    assert.deepEqual(validatedData, exact, field);
    for (const decode of [EnvelopeCodec.decode, EnvelopeCodec.decodeLenient]) {
      assert.deepEqual(decode(body, { bigint: true })["data"], exact, field);
    }
  }
});

test("EnvelopeCodec.decode() with bigint keeps integers exact even if data is an array", () => {
  const listBody = '{"job":"u","data":[12345678901234567890,1e400]}';
  assert.deepEqual(EnvelopeCodec.decode(listBody, { bigint: true })["data"], [
    12345678901234567890n,
    Infinity,
  ]);
});

test("an envelope from EnvelopeCodec.make() is unchanged after encode() and decode()", () => {
  const made = EnvelopeCodec.make("urn:babel:shop:paid", { id: 7 }, {
    queue: "shop",
    meta: { ext: { acme: [1, { a: null }] } },
  });
  const text = EnvelopeCodec.encode(made);
  assert.deepEqual(EnvelopeCodec.decode(text), made);
  assert.equal(EnvelopeCodec.encode(EnvelopeCodec.decode(text)), text);
});

for (const value of [undefined, null, 5, 5n, Symbol("5"), {}, [], () => {}, new Date(0)]) {
  test(`readEnvelope() treats ${inspect(value)}, which is not bytes or text, as an empty body`, () => {
    const reading = readEnvelope(value as never);
    assert.equal(reading.urn, "");
    assert.equal(reading.attempts, null);
    assert.equal(reading.metaQueue, null);
    assert.equal(reading.validate().status, "poison");
    assert.deepEqual(reading.validate().envelope(), {});
  });
}

test("EnvelopeCodec.decodeLenient() propagates an error thrown by onWarning", () => {
  const listenerError = new Error("the log is full");
  const onWarning = (): never => {
    throw listenerError;
  };
  assert.throws(
    () => EnvelopeCodec.decodeLenient('{"job":"u","timestamp":1}', { onWarning }),
    (error) => error === listenerError,
  );
});
