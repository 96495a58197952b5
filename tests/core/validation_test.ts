/**
 * Tests the status that validation gives a body (`core/reading.ts`, `core/layout.ts`): `ok`,
 * `no_identity` if its only fault is a missing URN, or `poison` if it is malformed in another way.
 *
 * A _canonical_ body is laid out exactly as the encoder writes it, and takes a fast path. Tests add
 * a leading space to reach the code for other layouts.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { bytes } from "../fixtures/bytes.ts";
import { identityVerdict } from "../fixtures/identity_verdict.ts";
import { readEnvelope, type Validation } from "../../core/reading.ts";
import { test } from "../fixtures/harness.ts";
import { canonicalBodies } from "./documents.ts";

/** Returns the status. Asserts that only a failure has a cause, and that text and bytes agree. */
function checkedStatusOf(body: string | Uint8Array): Validation["status"] {
  const { verdict: status, cause } = identityVerdict(body);
  assert.equal(cause === "", status === "ok", `the status is ${status}, with the cause "${cause}"`);
  if (typeof body === "string") {
    const encoded = bytes(body);
    assert.deepEqual(identityVerdict(encoded), { verdict: status, cause });
  }
  return status;
}

function assertStatus(expected: Validation["status"], bodies: readonly string[]): void {
  for (const body of bodies) {
    const status = checkedStatusOf(body);
    assert.equal(status, expected, `expected ${expected}, got ${status} for '${body}'`);
  }
}

/** Returns a body with the field `name` inside `parent`, or at the top level if that is `""`. */
function bodyWith(parent: string, name: string, value: string): string {
  const member = `"${name}":${value}`;
  return parent === "" ? `{"job":"u",${member}}` : `{"job":"u","${parent}":{${member}}}`;
}

const STRING_FIELDS = [
  { parent: "", name: "trace_id" },
  { parent: "meta", name: "id" },
  { parent: "meta", name: "queue" },
  { parent: "meta", name: "lang" },
  { parent: "dead_letter", name: "reason" },
  { parent: "dead_letter", name: "error" },
  { parent: "dead_letter", name: "exception" },
  { parent: "dead_letter", name: "original_queue" },
  { parent: "dead_letter", name: "lang" },
] as const;
const OBJECT_FIELDS = [
  { parent: "", name: "data" },
  { parent: "", name: "meta" },
  { parent: "", name: "dead_letter" },
] as const;
const INTEGER_FIELDS = [
  { parent: "", name: "attempts" },
  { parent: "meta", name: "schema_version" },
  { parent: "meta", name: "created_at" },
  { parent: "dead_letter", name: "attempts" },
  { parent: "dead_letter", name: "failed_at" },
] as const;

test("a body is poison unless each string field is a string or null", () => {
  for (const { parent, name } of STRING_FIELDS) {
    assertStatus("ok", ['"x"', '""', "null"].map((value) => bodyWith(parent, name, value)));
    assertStatus("poison", ["7", "true", "[]", "{}"].map((value) => bodyWith(parent, name, value)));
  }
});

// Contract: C35.
test("a body is poison unless each object field is an object or null", () => {
  for (const { parent, name } of OBJECT_FIELDS) {
    assertStatus("ok", ["{}", "null", '{"a":1}'].map((value) => bodyWith(parent, name, value)));
    assertStatus(
      "poison",
      ["7", "false", "[]", '"{}"'].map((value) => bodyWith(parent, name, value)),
    );
  }
});

test("a body is poison unless each integer field is a 64-bit integer literal or null", () => {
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
  for (const { parent, name } of INTEGER_FIELDS) {
    assertStatus("ok", good.map((value) => bodyWith(parent, name, value)));
    assertStatus("poison", bad.map((value) => bodyWith(parent, name, value)));
  }
});

// Contract: C23.
test("the types of job, urn, and unknown, forbidden or differently capitalized fields are not checked", () => {
  assertStatus("ok", [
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

/** The URN in `canonicalBodies()`. */
const URN = "urn:babel:shop:paid";

test("a body that looks canonical is poison if a number or a string is invalid", () => {
  assertStatus("poison", [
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
});

test("a body that looks canonical is no_identity if its job is blank", () => {
  assertStatus("no_identity", [" ", ""].map((job) => canonicalBodies().replace(URN, job)));
});

test("a body that looks canonical is ok with a padded job, or a negative or 64-bit integer", () => {
  assertStatus("ok", [canonicalBodies("{}", "-0"), canonicalBodies().replace(URN, " padded")]);
  assertStatus(
    "ok",
    ["9223372036854775807", "-1"].map((at) => canonicalBodies().replace("1760000000123", at)),
  );
});

test("a blank trace_id counts as missing in a body that looks canonical", () => {
  for (const trace of [" ", ""]) {
    const body = canonicalBodies().replace(/"trace_id":"[^"]*"/, `"trace_id":"${trace}"`);
    assert.deepEqual(readEnvelope(body).validate().missing, ["trace_id"]);
    assert.equal(readEnvelope(body).traceId, null);
  }
});

test("JSON null, or an object whose only fault is a missing URN, is no_identity", () => {
  assertStatus("no_identity", [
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
});

test("a body is poison if it is not a strict JSON object, or has a wrongly typed field and no URN", () => {
  assertStatus("poison", [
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

test("a body with invalid UTF-8 inside a string is poison", () => {
  const body = bytes('{"job":"u","data":{"a":"xyz"}}');
  for (const bad of [[0xff], [0xc0, 0x80], [0xed, 0xa0, 0x80], [0xf4, 0x90, 0x80], [0x80]]) {
    const broken = body.slice();
    broken.set(bad, body.length - 6); // Writes over "xyz".
    const status = checkedStatusOf(broken);
    assert.equal(status, "poison", `got ${status} for the bytes ${bad}`);
  }
});

test("a body with a real replacement character is ok", () => {
  assert.equal(checkedStatusOf('{"job":"u\ufffd"}'), "ok");
});

test("a lone surrogate makes a body poison, unless it is escaped", () => {
  assert.equal(identityVerdict('{"job":"\ud800"}').verdict, "poison");
  assert.equal(checkedStatusOf('{"job":"\\ud800"}'), "ok");
});

// Contract: C65.
test("a body is poison if an earlier occurrence of a repeated field fails its type check", () => {
  assertStatus("poison", [
    '{"job":"u","attempts":"1","attempts":0}',
    '{"job":"u","data":[1],"data":{"id":7}}',
    '{"job":"u","meta":{"id":5,"id":"x"}}',
    '{"job":"u","meta":{"id":5},"meta":{"id":"x"}}',
    '{"job":"u","d\\u0061ta":[1],"data":{}}',
    '{"job":"u","data":{"n":1e400},"data":{}}',
  ]);
});

// Contract: C65.
test("the last occurrence of a repeated field provides its value", () => {
  const { data } = readEnvelope('{"job":"u","data":{"a":1},"data":{"id":7}}').validate();
  assert.deepEqual(data, { id: 7 });
  assertStatus("ok", ['{"job":{},"job":"u"}', '{"job":5,"urn":"x","job":"u"}']);
});

test("a number that overflows a double makes a body poison only inside data", () => {
  // The largest double is about 1.8e308.
  const tooLarge = "1" + "0".repeat(309);
  const bad = [
    "1e400",
    "-2e999",
    "1E+400",
    "1e0400",
    tooLarge,
    `-${tooLarge}`,
    `${tooLarge}.5`,
    "9".repeat(400),
  ];
  const good = ["1e308", "1e-400", "3e-999", "0e999", "9".repeat(308), `0.${tooLarge}`, "1e00099"];
  for (const data of ['{"n":#}', '{"a":[{"n":#}]}', '{"a":[1,#]}', '{"a":{"b": # }}']) {
    const bodyWithNumber = (number: string): string => canonicalBodies(data.replace("#", number));
    assertStatus("poison", bad.map(bodyWithNumber));
    assertStatus("ok", good.map(bodyWithNumber));
    assertStatus("poison", bad.map((number) => ` ${bodyWithNumber(number)}`));
    assertStatus("ok", good.map((number) => ` ${bodyWithNumber(number)}`));
  }

  // The same literals are allowed outside `data`, and inside strings.
  assertStatus("ok", bad.map((number) => `{"job":"u","x":${number},"meta":{"x":[${number}]}}`));
  assertStatus(
    "ok",
    bad.map((number) => canonicalBodies(JSON.stringify({ n: number, m: `a ${number}, b` }))),
  );
});

test("a body may nest 1,000 levels deep, including the envelope, and is poison beyond that", () => {
  const nestedArrays = (levels: number, open = "[", close = "]"): string =>
    open.repeat(levels) + close.repeat(levels);
  const nestedObjects = (levels: number): string =>
    `${'{"a":'.repeat(levels)}1${"}".repeat(levels)}`;
  assertStatus("ok", [
    canonicalBodies(`{"a":${nestedArrays(998)}}`),
    canonicalBodies(nestedObjects(999)),
    `{"job":"u","x":${nestedArrays(999)}}`,
    canonicalBodies(`{"a":[${"{},".repeat(3000)}[]]}`),
    canonicalBodies(`{"a":"${nestedArrays(2000)}"}`),
  ]);
  assertStatus("poison", [
    canonicalBodies(`{"a":${nestedArrays(999)}}`),
    canonicalBodies(nestedObjects(1000)),
    `{"job":"u","x":${nestedArrays(1000)}}`,
    `{"job":"u","meta":{"x":${nestedArrays(999)}}}`,
  ]);
});

function validateWithVersion(version: string): Validation {
  const body = canonicalBodies().replace('"schema_version":1', `"schema_version":${version}`);
  return readEnvelope(body).validate();
}

const VERSIONS = [
  { version: "1", isSupported: true },
  { version: "2", isSupported: false },
  { version: "0", isSupported: false },
];

for (const { version, isSupported } of VERSIONS) {
  test(`a body with schema_version ${version} is ok, and versionSupported is ${isSupported}`, () => {
    const validation = validateWithVersion(version);
    assert.equal(validation.status, "ok");
    assert.equal(validation.versionSupported, isSupported);
  });
}

test("a null schema_version counts as supported", () => {
  assert.equal(validateWithVersion("null").versionSupported, true);
});

test("a body with schema_version 1.0 is poison, because that is not an integer literal", () => {
  assert.equal(validateWithVersion("1.0").status, "poison");
});

const MISSING_FIELD_CASES = [
  { what: "a canonical body", body: canonicalBodies(), missing: [] },
  { what: "a complete body with a leading space", body: ` ${canonicalBodies()}`, missing: [] },
  {
    what: "a body with only a job",
    body: '{"job":"u"}',
    missing: ["trace_id", "data", "meta", "attempts"],
  },
  {
    what: "a body whose fields are null",
    body: '{"job":"u","trace_id":null,"data":null,"meta":null,"attempts":null}',
    missing: [
      "trace_id",
      "data",
      "meta",
      "attempts",
    ],
  },
  {
    what: "a blank trace_id and an empty meta",
    body: '{"job":"u","trace_id":" ","data":{},"meta":{},"attempts":0}',
    missing: [
      "trace_id",
      "meta.schema_version",
    ],
  },
  {
    what: "a no-break space as trace_id and an unsupported version",
    body: '{"job":"u","trace_id":"\u00a0","data":{},"meta":{"schema_version":2},"attempts":0}',
    missing: [],
  },
];

for (const { what, body, missing } of MISSING_FIELD_CASES) {
  test(`validate() reports ${missing.join(", ") || "nothing"} as missing for ${what}`, () => {
    assert.deepEqual(readEnvelope(body).validate().missing, missing);
  });
}

test("the cause of a failed validation does not quote the body", () => {
  const secret = "s3cr3t";
  for (const body of [secret, `{"${secret}`, `{"job":"u","data":["${secret}"]}`]) {
    const { cause } = identityVerdict(body);
    assert.ok(!cause.includes(secret), `the cause for ${body} is: ${cause}`);
  }
});
