/**
 * Tests that the _fast path_ of `core/reading.ts`, `validateQuickly()`, agrees with the _exact
 * path_, `validateExactly()`, and that `decodeBody()` does too. The fast path parses `data`
 * separately from the other fields. It may _decline_ a body, which then needs the exact path.
 *
 * A _plain_ envelope has each field once, in the contract's compact form, but in any order.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import * as fc from "fast-check";
import { decodeBody, validateExactly, validateQuickly } from "../../core/reading.ts";
import { frameOfText } from "../../core/routing_fields.ts";
import { orUndefined } from "../../core/thrown.ts";
import { type DetailedValidation, PlainValidation } from "../../core/validation.ts";
import { bytes } from "../fixtures/bytes.ts";
import { test } from "../fixtures/harness.ts";
import { canonicalBodies, documents } from "./documents.ts";

const SEED = 20_261_226;
const nestedArrays = (levels: number): string => "[".repeat(levels) + "]".repeat(levels);

function comparableFieldsOf(validation: DetailedValidation): object {
  const { status, cause, data, meta, envelopeAttempts, missing, versionSupported } = validation;
  const { inexactIntegers, warnings, readable } = validation;
  const { urn, traceId, messageId, metaQueue, attempts } = validation.route;
  const envelope = validation.envelope();
  return {
    ...{ status, cause, data, meta, envelopeAttempts, missing, versionSupported, inexactIntegers },
    ...{ warnings, readable, urn, traceId, messageId, metaQueue, attempts, envelope },
    order: Object.keys(envelope),
  };
}

function isJson(text: string): boolean {
  return orUndefined(() => JSON.parse(text)) !== undefined;
}

/** Asserts that the paths agree. Returns false if the fast path declined the body. */
function assertPathsAgree(text: string, { bigint = false, wide = false } = {}): boolean {
  const exact = validateExactly(text, { bigint, wide });
  const normalized = { envelope: exact.envelope(), warnings: exact.warnings };
  assert.deepEqual(decodeBody(text, bigint), exact.readable ? normalized : null, text);
  const frame = frameOfText(text);
  const quick = validateQuickly(bytes(text), text, frame, { bigint, wide });
  if (quick === null) return false;
  assert.deepEqual(comparableFieldsOf(quick), comparableFieldsOf(exact), text);
  // `reemit()` edits a canonical body without a scan, so it must have no extra fields.
  const isCanonical = frame !== null && isJson(text.slice(frame.dataStart, -frame.dataTail));
  assert.equal(quick.canonical, isCanonical, text);
  return true;
}

const UNUSUAL_VALUES = [
  ...["null", "true", "1", "-0", "1.0", "1e0", "1E2", "0.5", "-1.5e3", "1e400", "9007199254740993"],
  ...["9223372036854775808", "9".repeat(400), '"x"', '" "', '"{"', '"}"', '"a\\":1.5"', '":"'],
  ...['"\\ud800"', "[]", "{}", "[0.5,{}]", '{"data":{}}', '{"a":1,"a":2}', '{"id":7}'],
  ...['{"n":1e400}', '{"n":-9007199254740993}', '{"s":"{"}', '{"s":"}"}', '{"reason":1}'],
];
const NAMES = [
  ...["job", "urn", "trace_id", "data", "d\\u0061ta", 'x\\"data', "meta", "attempts", "timestamp"],
  ...["dead_letter", "id", "queue", "schema_version", "created_at", "failed_at", "error", "ts"],
  ...["ext", "x", "7", "__proto__"],
];
type Pair = readonly [name: string, value: string];

/** Generates an object in any order and spacing. It may drop one usual field, and add two. */
function objectOf(usual: readonly Pair[]): fc.Arbitrary<string> {
  const extraField = fc.tuple(fc.constantFrom(...NAMES), fc.constantFrom(...UNUSUAL_VALUES));
  const spacing = fc.constantFrom([":", ","], [": ", ", "], [" :\t", "\n,"]);
  return fc.tuple(
    fc.oneof(fc.constant([]), fc.array(extraField, { maxLength: 2 })),
    spacing,
    fc.nat(15),
  )
    .chain(([extraFields, [colon, comma], droppedIndex]) => {
      const pairs = [...usual.toSpliced(droppedIndex, 1), ...extraFields];
      return fc.shuffledSubarray(pairs, { minLength: pairs.length }).map((members) =>
        `{${members.map(([name, value]) => `"${name}"${colon}${value}`).join(comma)}}`
      );
    });
}

const foreignEnvelopes = fc.tuple(
  objectOf([["n", "1.5"], ["lines", '[{"a":{}},{"b":"\\/\\u00e9"}]']]),
  objectOf([["id", '"m"'], ["queue", '"a\\/b"'], ["schema_version", "1"], ["created_at", "17"]]),
  objectOf([["reason", '"failed"'], ["error", "null"], ["attempts", "3"]]),
).chain(([data, meta, dead_letter]) =>
  objectOf(
    Object.entries({ job: '"u:a"', trace_id: '"t"', data, meta, attempts: "2", dead_letter }),
  )
);

test("the fast path agrees with the exact path on envelopes of any shape", async () => {
  let taken = 0;
  await fc.assert(
    fc.property(foreignEnvelopes, fc.boolean(), fc.boolean(), (text, bigint, wide) => {
      const tookFastPath = assertPathsAgree(text, { bigint, wide });
      if (tookFastPath) taken++;
    }),
    { seed: SEED, numRuns: 5_000 },
  );
  // These loose bounds only ensure that many bodies were taken, and many were declined.
  assert.ok(taken > 1_500 && taken < 4_500, `the fast path took ${taken} of 5,000 bodies`);
});

/** Plain envelopes, except that `meta.ext` may be unusual or malformed. */
const plainEnvelopes = fc.tuple(
  fc.constantFrom("", ...UNUSUAL_VALUES, '{"a":{"b":{"c":1,"d":"\\n"}}}', '{"a":1,}', '"\\x"'),
  fc.boolean(),
).chain(([ext, isDeadLetter]) =>
  fc.shuffledSubarray([
    '"job":"u:a"',
    '"trace_id":"t"',
    '"data":{"n":1}',
    `"meta":{"id":"m","queue":"q","lang":"go","schema_version":1,"created_at":17${
      ext && `,"ext":${ext}`
    }}`,
    '"attempts":2',
    ...isDeadLetter
      ? [
        '"dead_letter":{"reason":"failed","error":"a\\nb","exception":null,"failed_at":1,' +
        '"original_queue":"q","attempts":3,"lang":"php"}',
      ]
      : [],
  ], { minLength: isDeadLetter ? 6 : 5 })
).map((members) => `{${members}}`);

test("the fast path recognizes plain envelopes, and agrees with the exact path after a random edit", async () => {
  let taken = 0;
  const edit = fc.tuple(fc.nat(600), fc.nat(2), fc.constantFrom("", ...' ",{}\\0.-eé'));
  await fc.assert(
    fc.property(plainEnvelopes, edit, fc.boolean(), (whole, [at, removed, added], wide) => {
      const text = at > whole.length
        ? whole
        : whole.slice(0, at) + added + whole.slice(at + removed);
      assertPathsAgree(text, { bigint: false, wide });
      if (validateQuickly(text, text, null, { wide }) instanceof PlainValidation) taken++;
    }),
    { seed: SEED, numRuns: 8_000 },
  );
  // These loose bounds only ensure that many bodies were plain, and many were not.
  assert.ok(taken > 2_000 && taken < 7_000, `${taken} of 8,000 bodies were matched as plain`);
});

test("the fast path parses only the data of a plain envelope", () => {
  const { job, ...otherFields } = JSON.parse(canonicalBodies('{"n":1}'));
  const text = JSON.stringify({ ...otherFields, job });
  const { parse } = JSON;
  const parsedTexts: string[] = [];
  JSON.parse = (json) => {
    parsedTexts.push(json);
    return parse(json);
  };
  try {
    assert.equal(validateQuickly(text, text, null, {})?.status, "ok");
  } finally {
    JSON.parse = parse;
  }
  assert.deepEqual(parsedTexts, ['{"n":1}']);
});

test("the fast path agrees with the exact path on misleading bodies", async () => {
  await fc.assert(
    fc.property(documents, fc.boolean(), fc.boolean(), (text, bigint, wide) => {
      if (text.isWellFormed()) assertPathsAgree(text, { bigint, wide });
    }),
    { seed: SEED, numRuns: 2_000 },
  );
});

test("the fast path handles the layouts that other SDKs write", () => {
  const canonical = canonicalBodies('{"url":"a/b","lines":[{"n":1.5},{"t":"{x}"}]}');
  const { job, trace_id, data, meta } = JSON.parse(canonical);
  const error = 'Failed at {"a"}:\n' + "  at run (file:///app.ts:1:2)\n".repeat(50);
  const bodies = {
    "meta.ext": canonical.replace(
      "123}",
      '123,"ext":{"acme":{"tenant":7,"share":0.5,"tags":[1]}}}',
    ),
    "a member at the top": canonical.replace(',"meta"', ',"x":{"y":1},"meta"'),
    "PHP's escapes": canonical.replace("shop:paid", "shop\\/p\\u00e4id").replace("a/b", "a\\/b"),
    "Python's spaces": canonical.replaceAll('":', '": ').replaceAll(',"', ', "'),
    "cjson's order": JSON.stringify({ attempts: 1, meta, job, trace_id, data }),
    "indented": JSON.stringify(JSON.parse(canonical), null, 2),
    "a dead letter": JSON.stringify({
      ...JSON.parse(canonical),
      dead_letter: { reason: "failed", error },
    }),
    "the alias": canonical.replace('"job"', '"urn"'),
  };
  for (const [name, text] of Object.entries(bodies)) {
    const tookFastPath = assertPathsAgree(text);
    assert.ok(tookFastPath, `the fast path declined the case "${name}": ${text}`);
  }
});

const MISLEADING_BODIES = [
  { what: "a nested field named data", text: '{"job":"u","x":{"data":{"a":1}},"d\\u0061ta":null}' },
  {
    what: "a field whose name ends in data",
    text: '{"job":"u","x\\"data":{"a":1},"d\\u0061ta":null}',
  },
  {
    what: "a brace in a string of data, and a repeated meta",
    text: '{"job":"u","data":{"a":"{"},"meta":5,"x":{},"meta":{}}',
  },
  { what: "a repeated data", text: '{"job":"u","data":{"a":1},"data":null}' },
  { what: "an array around the envelope", text: '[{"job":"u","data":{}}]' },
];

for (const { what, text } of MISLEADING_BODIES) {
  test(`the fast path declines a body with ${what}`, () => {
    const tookFastPath = assertPathsAgree(text);
    assert.equal(tookFastPath, false);
  });
}

test("both paths agree around the nesting limit, inside and outside data", () => {
  for (const pad of ["", "x".repeat(5_000)]) {
    for (let levels = 997; levels <= 1_000; levels++) {
      const deep = nestedArrays(levels);
      // Of the 1,000 levels allowed, the envelope uses one, and `data` uses another.
      const cases = [
        { text: `{"p":"${pad}","data":{"a":${deep}}}`, maxLevels: 998 },
        { text: `{"job":"u","data":{"a":${deep},"p":"${pad}"}}`, maxLevels: 998 },
        { text: `{"x":${deep},"data":{"p":"${pad}"}}`, maxLevels: 999 },
      ];
      for (const { text, maxLevels } of cases) {
        const tookFastPath = assertPathsAgree(text);
        const label = `${text.slice(0, 20)}… with ${levels} levels and ${pad.length} padding bytes`;
        assert.equal(tookFastPath, levels <= maxLevels, `fast path: ${tookFastPath} for ${label}`);
      }
    }
  }
});
