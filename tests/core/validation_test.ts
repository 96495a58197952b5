/**
 * Tests which bodies are valid and which are poison.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { bytes } from "../fixtures/bytes.ts";
import { identityVerdict } from "../../core/identity.ts";
import { readEnvelope, type Validation } from "../../core/reading.ts";
import { test } from "../fixtures/harness.ts";
import { canonicalBodies } from "./documents.ts";

function statusOf(body: string | Uint8Array): Validation["status"] {
  const { verdict: status, cause } = identityVerdict(body);
  assert.equal(cause === "", status === "ok", cause);
  if (typeof body === "string") {
    const encoded = bytes(body);
    assert.deepEqual(identityVerdict(encoded), { verdict: status, cause });
  }
  return status;
}

function all(expected: Validation["status"], bodies: readonly string[]): void {
  for (const body of bodies) assert.equal(statusOf(body), expected, body);
}

/** A body with one member of its own in each place that has typed members. */
function withMember(outer: string, name: string, value: string): string {
  const member = `"${name}":${value}`;
  return outer === "" ? `{"job":"u",${member}}` : `{"job":"u","${outer}":{${member}}}`;
}

const STRINGS = [
  ["", "trace_id"],
  ["meta", "id"],
  ["meta", "queue"],
  ["meta", "lang"],
  ["dead_letter", "reason"],
  ["dead_letter", "error"],
  ["dead_letter", "exception"],
  ["dead_letter", "original_queue"],
  ["dead_letter", "lang"],
] as const;
const OBJECTS = [["", "data"], ["", "meta"], ["", "dead_letter"]] as const;
const INTEGERS = [
  ["", "attempts"],
  ["meta", "schema_version"],
  ["meta", "created_at"],
  ["dead_letter", "attempts"],
  ["dead_letter", "failed_at"],
] as const;

test("a string member takes a string or null", () => {
  for (const [outer, name] of STRINGS) {
    all("ok", ['"x"', '""', "null"].map((value) => withMember(outer, name, value)));
    all("poison", ["7", "true", "[]", "{}"].map((value) => withMember(outer, name, value)));
  }
});

// Contract: C35.
test("an object member takes an object or null", () => {
  for (const [outer, name] of OBJECTS) {
    all("ok", ["{}", "null", '{"a":1}'].map((value) => withMember(outer, name, value)));
    all("poison", ["7", "false", "[]", '"{}"'].map((value) => withMember(outer, name, value)));
  }
});

test("an integer member is validated by its literal, and within 64 bits", () => {
  const good = ["0", "-0", "-1", "7", "9223372036854775807", "-9223372036854775808", "null"];
  const bad = [
    "1.0",
    "1E2",
    "1e0",
    "1.5",
    '"3"',
    "true",
    "[]",
    "9223372036854775808",
    "-9223372036854775809",
    "1" + "0".repeat(400),
    "1e400",
  ];
  for (const [outer, name] of INTEGERS) {
    all("ok", good.map((value) => withMember(outer, name, value)));
    all("poison", bad.map((value) => withMember(outer, name, value)));
  }
});

// Contract: C23.
test("identity, unknown members, forbidden members and other spellings have no type", () => {
  all("ok", [
    '{"job":5,"urn":"u"}',
    '{"job":{},"urn":"u"}',
    '{"job":" \\t","urn":"u"}',
    '{"job":"u","urn":5}',
    '{"job":"u","timestamp":{},"meta":{"ts":[],"source":1}}',
    '{"job":"u","x":1.5,"TRACE_ID":7,"Data":[],"meta":{"ID":5,"x":1e400}}',
    '{"job":"u","data":{"attempts":"x","meta":7,"trace_id":[]}}',
    '{"job":"u","x":{"attempts":1.0}}',
    '{"urn":"  u  "}',
  ]);
});

test("a canonical shape does not hide what is wrong with its fields", () => {
  const URN = "urn:babel:shop:paid";
  all("poison", [
    canonicalBodies("{}", "007"),
    canonicalBodies("{}", "-01"),
    canonicalBodies("{}", "--1"),
    canonicalBodies("{}", "1.0"),
    canonicalBodies().replace("1760000000123", "01760000000123"),
    canonicalBodies().replace("1760000000123", "1.7e12"),
    canonicalBodies().replace("1760000000123", "9223372036854775808"),
    canonicalBodies().replace("1760000000123", "17600000001230000000"),
    canonicalBodies().replace("1760000000123", "1".repeat(40)),
    canonicalBodies("{}", "9223372036854775808"),
    canonicalBodies().replace(URN, "a\u0001b"),
    canonicalBodies().replace('"shop"', '"sh\top"'),
    canonicalBodies().replace('"shop"', "null,"),
  ]);
  all("no_identity", [" ", ""].map((job) => canonicalBodies().replace(URN, job)));
  all("ok", [canonicalBodies("{}", "-0"), canonicalBodies().replace(URN, " padded")]);
  all(
    "ok",
    ["9223372036854775807", "-1"].map((at) => canonicalBodies().replace("1760000000123", at)),
  );
  for (const trace of [" ", ""]) {
    const body = canonicalBodies().replace(/"trace_id":"[^"]*"/, `"trace_id":"${trace}"`);
    assert.deepEqual(readEnvelope(body).validate().missing, ["trace_id"]);
    assert.equal(readEnvelope(body).traceId, null);
  }
});

test("a body without an identity is distinguished from one that cannot be read", () => {
  all("no_identity", [
    "null",
    " null\n",
    "{}",
    '{"job":5}',
    '{"job":null}',
    '{"urn":5}',
    '{"job":"","urn":" "}',
    '{"JOB":"u"}',
    '{"job":"u","job":5}',
    '{"data":{"job":"u"}}',
  ]);
  all("poison", [
    "",
    " \n",
    "not json",
    "[]",
    "7",
    '"job"',
    "true",
    '{"job":"u"} x',
    '{"job":"u"}{}',
    '{"job":"u",}',
    '{"job":"u" "x":1}',
    "{'job':'u'}",
    '{"job":"u"}//',
    '{"job":"u","x":NaN}',
    '{"job":"u","x":-Infinity}',
    '{"job":"u","x":"\u0001"}',
    '{"job":"u","x":01}',
    '{"job":"u","x":1.}',
    '\ufeff{"job":"u"}',
    '{"attempts":"1"}',
  ]);
});

test("bytes that are not UTF-8 are poison, also inside a string", () => {
  const body = bytes('{"job":"u","data":{"a":"xyz"}}');
  for (const bad of [[0xff], [0xc0, 0x80], [0xed, 0xa0, 0x80], [0xf4, 0x90, 0x80], [0x80]]) {
    const broken = body.slice();
    broken.set(bad, body.length - 6);
    assert.equal(statusOf(broken), "poison");
  }
  assert.equal(statusOf('{"job":"u\ufffd"}'), "ok");
  assert.equal(identityVerdict('{"job":"\ud800"}').verdict, "poison");
  assert.equal(statusOf('{"job":"\\ud800"}'), "ok");
});

// Contract: C65.
test("every occurrence of a typed member is validated, the last one counts", () => {
  all("poison", [
    '{"job":"u","attempts":"1","attempts":0}',
    '{"job":"u","data":[1],"data":{"id":7}}',
    '{"job":"u","meta":{"id":5,"id":"x"}}',
    '{"job":"u","meta":{"id":5},"meta":{"id":"x"}}',
    '{"job":"u","d\\u0061ta":[1],"data":{}}',
    '{"job":"u","data":{"n":1e400},"data":{}}',
  ]);
  const { data } = readEnvelope('{"job":"u","data":{"a":1},"data":{"id":7}}').validate();
  assert.deepEqual(data, { id: 7 });
  all("ok", ['{"job":{},"job":"u"}', '{"job":5,"urn":"x","job":"u"}']);
});

test("a number inside data has to be a finite double", () => {
  const long = "1" + "0".repeat(309);
  const bad = [
    "1e400",
    "-2e999",
    "1E+400",
    "1e0400",
    long,
    `-${long}`,
    `${long}.5`,
    "9".repeat(400),
  ];
  const good = ["1e308", "1e-400", "3e-999", "0e999", "9".repeat(308), `0.${long}`, "1e00099"];
  for (const data of ['{"n":#}', '{"a":[{"n":#}]}', '{"a":[1,#]}', '{"a":{"b": # }}']) {
    const fill = (number: string): string => canonicalBodies(data.replace("#", number));
    all("poison", bad.map(fill));
    all("ok", good.map(fill));
    all("poison", bad.map((number) => ` ${fill(number)}`));
    all("ok", good.map((number) => ` ${fill(number)}`));
  }
  all("ok", bad.map((number) => `{"job":"u","x":${number},"meta":{"x":[${number}]}}`));
  all(
    "ok",
    bad.map((number) => canonicalBodies(JSON.stringify({ n: number, m: `a ${number}, b` }))),
  );
});

test("containers nest 1000 levels deep, the root counted", () => {
  const nested = (levels: number, open = "[", close = "]"): string =>
    open.repeat(levels) + close.repeat(levels);
  const object = (levels: number): string => `${'{"a":'.repeat(levels)}1${"}".repeat(levels)}`;
  all("ok", [
    canonicalBodies(`{"a":${nested(998)}}`),
    canonicalBodies(object(999)),
    `{"job":"u","x":${nested(999)}}`,
    canonicalBodies(`{"a":[${"{},".repeat(3000)}[]]}`),
    canonicalBodies(`{"a":"${nested(2000)}"}`),
  ]);
  all("poison", [
    canonicalBodies(`{"a":${nested(999)}}`),
    canonicalBodies(object(1000)),
    `{"job":"u","x":${nested(1000)}}`,
    `{"job":"u","meta":{"x":${nested(999)}}}`,
  ]);
});

test("the version is the second step: present and not 1 is not supported", () => {
  const read = (version: string): Validation =>
    readEnvelope(canonicalBodies().replace('"schema_version":1', `"schema_version":${version}`))
      .validate();
  assert.deepEqual([read("1").status, read("1").versionSupported], ["ok", true]);
  assert.deepEqual([read("2").status, read("2").versionSupported], ["ok", false]);
  assert.deepEqual([read("0").status, read("0").versionSupported], ["ok", false]);
  assert.equal(read("null").versionSupported, true);
  assert.equal(read("1.0").status, "poison");
});

test("validation names the missing members of an incomplete envelope", () => {
  const rows: [string, string[]][] = [
    [canonicalBodies(), []],
    [` ${canonicalBodies()}`, []],
    ['{"job":"u"}', ["trace_id", "data", "meta", "attempts"]],
    ['{"job":"u","trace_id":null,"data":null,"meta":null,"attempts":null}', [
      "trace_id",
      "data",
      "meta",
      "attempts",
    ]],
    ['{"job":"u","trace_id":" ","data":{},"meta":{},"attempts":0}', [
      "trace_id",
      "meta.schema_version",
    ]],
    ['{"job":"u","trace_id":"\u00a0","data":{},"meta":{"schema_version":2},"attempts":0}', []],
  ];
  for (const [body, missing] of rows) {
    assert.deepEqual(readEnvelope(body).validate().missing, missing, body);
  }
});

test("the cause holds no part of the body", () => {
  const secret = "s3cr3t";
  for (const body of [secret, `{"${secret}`, `{"job":"u","data":["${secret}"]}`]) {
    assert(!identityVerdict(body).cause.includes(secret));
  }
});
