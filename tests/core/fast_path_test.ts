/**
 * Compares the fast path, and `decode`, with the exact path on seeded envelopes of other writers.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import fc from "fast-check";
import { decodeBody, validateExactly, validateQuickly } from "../../core/reading.ts";
import { frameOfText } from "../../core/routing_fields.ts";
import { orUndefined } from "../../core/thrown.ts";
import { type DetailedValidation, PlainValidation } from "../../core/validation.ts";
import { bytes } from "../fixtures/bytes.ts";
import { test } from "../fixtures/harness.ts";
import { canonicalBodies, documents } from "./documents.ts";

const SEED = 20_261_226;
const nested = (levels: number): string => "[".repeat(levels) + "]".repeat(levels);

function factsOf(validation: DetailedValidation): object {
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

/** Compares the paths, and returns true when the fast one took the body. */
function compare(text: string, bigint = false, wide = false): boolean {
  const exact = validateExactly(text, { bigint, wide });
  const folded = { envelope: exact.envelope(), warnings: exact.warnings };
  assert.deepEqual(decodeBody(text, bigint), exact.readable ? folded : null, text);
  const frame = frameOfText(text);
  const quick = validateQuickly(bytes(text), text, frame, { bigint, wide });
  if (quick === null) return false;
  assert.deepEqual(factsOf(quick), factsOf(exact), text);
  // Only a body of exactly the five members may be spliced unseen.
  const isCanonical = frame !== null && isJson(text.slice(frame.dataStart, -frame.dataTail));
  assert.equal(quick.canonical, isCanonical, text);
  return true;
}

const ODD = [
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

/** An object of the usual members and a few odd ones, in any order and with any spacing. */
function objectOf(usual: readonly Pair[]): fc.Arbitrary<string> {
  const odd = fc.tuple(fc.constantFrom(...NAMES), fc.constantFrom(...ODD));
  const spacing = fc.constantFrom([":", ","], [": ", ", "], [" :\t", "\n,"]);
  return fc.tuple(fc.oneof(fc.constant([]), fc.array(odd, { maxLength: 2 })), spacing, fc.nat(15))
    .chain(([more, [colon, comma], dropped]) => {
      const pairs = [...usual.toSpliced(dropped, 1), ...more];
      return fc.shuffledSubarray(pairs, { minLength: pairs.length }).map((members) =>
        `{${members.map(([name, value]) => `"${name}"${colon}${value}`).join(comma)}}`
      );
    });
}

const foreign = fc.tuple(
  objectOf([["n", "1.5"], ["lines", '[{"a":{}},{"b":"\\/\\u00e9"}]']]),
  objectOf([["id", '"m"'], ["queue", '"a\\/b"'], ["schema_version", "1"], ["created_at", "17"]]),
  objectOf([["reason", '"failed"'], ["error", "null"], ["attempts", "3"]]),
).chain(([data, meta, dead_letter]) =>
  objectOf(
    Object.entries({ job: '"u:a"', trace_id: '"t"', data, meta, attempts: "2", dead_letter }),
  )
);

test("the fast path gives the verdict of the exact path on envelopes of any shape", () => {
  let taken = 0;
  fc.assert(
    fc.property(foreign, fc.boolean(), fc.boolean(), (text, bigint, wide) => {
      if (compare(text, bigint, wide)) taken++;
    }),
    { seed: SEED, numRuns: 5_000 },
  );
  assert.ok(taken > 1_500 && taken < 4_500, `the fast path took ${taken}`);
});

/** Members as the contract writes them, in any order. One value, or one character, may be odd. */
const plain = fc.tuple(
  fc.constantFrom("", ...ODD, '{"a":{"b":{"c":1,"d":"\\n"}}}', '{"a":1,}', '"\\x"'),
  fc.boolean(),
).chain(([ext, isRecord]) =>
  fc.shuffledSubarray([
    '"job":"u:a"',
    '"trace_id":"t"',
    '"data":{"n":1}',
    `"meta":{"id":"m","queue":"q","lang":"go","schema_version":1,"created_at":17${
      ext && `,"ext":${ext}`
    }}`,
    '"attempts":2',
    ...isRecord
      ? [
        '"dead_letter":{"reason":"failed","error":"a\\nb","exception":null,"failed_at":1,' +
        '"original_queue":"q","attempts":3,"lang":"php"}',
      ]
      : [],
  ], { minLength: isRecord ? 6 : 5 })
).map((members) => `{${members}}`);

test("members that are written as the contract has them need no parse, and get the exact verdict", () => {
  let taken = 0;
  const edit = fc.tuple(fc.nat(600), fc.nat(2), fc.constantFrom("", ...' ",{}\\0.-eé'));
  fc.assert(
    fc.property(plain, edit, fc.boolean(), (whole, [at, removed, added], wide) => {
      const text = at > whole.length
        ? whole
        : whole.slice(0, at) + added + whole.slice(at + removed);
      compare(text, false, wide);
      if (validateQuickly(text, text, null, { wide }) instanceof PlainValidation) taken++;
    }),
    { seed: SEED, numRuns: 8_000 },
  );
  assert.ok(taken > 2_000 && taken < 7_000, `it took ${taken}`);
});

test("the fast path gives the verdict of the exact path on misleading documents", () => {
  fc.assert(
    fc.property(documents, fc.boolean(), fc.boolean(), (text, bigint, wide) => {
      if (text.isWellFormed()) compare(text, bigint, wide);
    }),
    { seed: SEED, numRuns: 2_000 },
  );
});

test("the fast path takes what other SDKs write", () => {
  const own = canonicalBodies('{"url":"a/b","lines":[{"n":1.5},{"t":"{x}"}]}');
  const { job, trace_id, data, meta } = JSON.parse(own);
  const error = 'Failed at {"a"}:\n' + "  at run (file:///app.ts:1:2)\n".repeat(50);
  const bodies = {
    "meta.ext": own.replace("123}", '123,"ext":{"acme":{"tenant":7,"share":0.5,"tags":[1]}}}'),
    "a member at the top": own.replace(',"meta"', ',"x":{"y":1},"meta"'),
    "PHP's escapes": own.replace("shop:paid", "shop\\/p\\u00e4id").replace("a/b", "a\\/b"),
    "Python's spaces": own.replaceAll('":', '": ').replaceAll(',"', ', "'),
    "cjson's order": JSON.stringify({ attempts: 1, meta, job, trace_id, data }),
    "indented": JSON.stringify(JSON.parse(own), null, 2),
    "a record": JSON.stringify({ ...JSON.parse(own), dead_letter: { reason: "failed", error } }),
    "the alias": own.replace('"job"', '"urn"'),
  };
  for (const [name, text] of Object.entries(bodies)) assert.ok(compare(text), name);
});

test("a member that only looks like data, or hides behind it, misleads neither path", () => {
  for (
    const text of [
      '{"job":"u","x":{"data":{"a":1}},"d\\u0061ta":null}',
      '{"job":"u","x\\"data":{"a":1},"d\\u0061ta":null}',
      '{"job":"u","data":{"a":"{"},"meta":5,"x":{},"meta":{}}',
      '{"job":"u","data":{"a":1},"data":null}',
      '[{"job":"u","data":{}}]',
    ]
  ) assert.equal(compare(text), false, text);
});

test("both paths agree at the limit of nesting, inside and outside of data", () => {
  for (const pad of ["", "x".repeat(5_000)]) {
    for (let levels = 997; levels <= 1_000; levels++) {
      const deep = nested(levels);
      assert.equal(compare(`{"p":"${pad}","data":{"a":${deep}}}`), levels <= 998);
      assert.equal(compare(`{"job":"u","data":{"a":${deep},"p":"${pad}"}}`), levels <= 998);
      assert.equal(compare(`{"x":${deep},"data":{"p":"${pad}"}}`), levels <= 999);
    }
  }
});
