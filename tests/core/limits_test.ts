/**
 * Tests the limits on a received body (`core/limits.ts`), and the code that avoids parsing a large
 * body as a whole. `everyPiece()` (`core/pieces.ts`) splits a body into _pieces_, and completes
 * each piece so that it can be checked as a JSON document of its own.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import * as fc from "fast-check";
import { poisonBlock, poisonRecord } from "../../core/poison.ts";
import { countFaultOf } from "../../core/body_count.ts";
import { DEFAULT_LIMITS, findExceededLimit, hasTooManyValues } from "../../core/limits.ts";
import { everyPiece } from "../../core/pieces.ts";
import { projectionOf } from "../../core/projection.ts";
import { hasLoneSurrogateEscape } from "../../core/surrogates.ts";
import { decodeUtf8, encodeUtf8 } from "../../core/text.ts";
import { orUndefined } from "../../core/thrown.ts";
import { test } from "../fixtures/harness.ts";

const SEEDED = { seed: 20_262, numRuns: 500 };
const trickyCharacter = fc.constantFrom(...'"\\,:[]{} a€\n', "😀", "한");
const jsonObjects = fc.dictionary(
  fc.string({ unit: trickyCharacter }),
  fc.jsonValue({ stringUnit: trickyCharacter }),
);

const childrenOf = (value: unknown): unknown[] =>
  typeof value === "object" && value !== null ? Object.values(value) : [];
const countValues = (value: unknown): number =>
  childrenOf(value).reduce((sum: number, member) => sum + countValues(member), 1);
const depthOf = (value: unknown): number =>
  typeof value === "object" && value !== null
    ? 1 + Math.max(0, ...childrenOf(value).map(depthOf))
    : 0;

test("findExceededLimit() accepts a body exactly at the limits, and names a limit exceeded by one", async () => {
  await fc.assert(
    fc.property(jsonObjects, fc.nat(2), (data, indent) => {
      const value = { data };
      const body = encodeUtf8(JSON.stringify(value, null, indent));
      const exact = {
        maxBytes: body.length,
        maxValues: countValues(value),
        maxNesting: depthOf(value),
      };
      assert.equal(findExceededLimit(body, exact), null);
      const causes = { maxBytes: /bytes/, maxValues: /values/, maxNesting: /nests deeper/ };
      for (const name of ["maxBytes", "maxValues", "maxNesting"] as const) {
        const limits = { ...DEFAULT_LIMITS, [name]: exact[name] - 1 };
        assert.match(findExceededLimit(body, limits) ?? "", causes[name]);
      }
    }),
    SEEDED,
  );
});

test("the pieces of a body are all valid JSON if and only if the body is", async () => {
  const isJson = (text: string): boolean =>
    orUndefined(() => JSON.parse(text)) !== undefined && !hasLoneSurrogateEscape(text);
  const escapeNonAscii = (text: string): string =>
    text.replace(/[^\0-~]/g, (unit) => `\\u${unit.charCodeAt(0).toString(16)}`);
  const damages = fc.tuple(fc.nat(), fc.nat(1), fc.constantFrom("", ...',:"[]{}0\\'));
  const pieceSizes = fc.integer({ min: 1, max: 9 });
  await fc.assert(
    fc.property(jsonObjects, fc.boolean(), damages, pieceSizes, (value, asAscii, damage, size) => {
      const text = asAscii ? escapeNonAscii(JSON.stringify(value)) : JSON.stringify(value, null, 1);
      assert.ok(everyPiece(encodeUtf8(text), isJson, size), text);

      const [position, removed, added] = damage;
      const at = position % text.length;
      const damaged = encodeUtf8(text.slice(0, at) + added + text.slice(at + removed));
      assert.equal(everyPiece(damaged, isJson, size), isJson(decodeUtf8(damaged)!), text);
    }),
    SEEDED,
  );
});

const LONG_LISTS = [
  { what: "a long array", list: "{},".repeat(20_000) },
  { what: "a long multibyte string", list: `"${"€".repeat(20_000)}",` },
  { what: "a long string of surrogate escapes", list: `"${"\\ud83d\\ude00".repeat(5_000)}",` },
];

for (const { what, list } of LONG_LISTS) {
  test(`everyPiece() splits ${what} into pieces of bounded size`, () => {
    const body = encodeUtf8(`{"data":[${list}0]}`);
    let lastLength = 0;
    // The extra 100 characters are a margin for the text that completes a piece.
    const isSmall = (text: string): boolean => {
      lastLength = text.length;
      return text.length < 1_100;
    };
    const areAllSmall = everyPiece(body, isSmall, 1_000);
    assert.ok(areAllSmall, `the last piece checked has ${lastLength} characters`);
  });
}

test("poisonRecord() preserves a body that spans several pieces", () => {
  const block = poisonBlock({ cause: "c", originalQueue: "q", attempts: 0, failedAtMs: 0 });
  const recordOf = (text: string) => JSON.parse(decodeUtf8(poisonRecord(encodeUtf8(text), block))!);
  // This is 630,000 bytes of JSON, and a piece has about 256 KiB.
  const data = { text: '€"😀'.repeat(70_000) };
  const unclosed = JSON.stringify({ data }).slice(0, -1);
  assert.deepEqual(recordOf(`${unclosed}}`), { data, dead_letter: block });
  for (const text of [unclosed, `${unclosed},"dead_letter":{}}`]) {
    assert.deepEqual(recordOf(text), { raw: text, dead_letter: block });
  }
});

test("projectionOf() returns null instead of parsing a non-canonical body with too many values", () => {
  const data = `{"list":[${"0,".repeat(DEFAULT_LIMITS.maxValues)}0]}`;
  const { parse } = JSON;
  let parseCalls = 0;
  JSON.parse = (json) => {
    parseCalls++;
    return parse(json);
  };
  try {
    assert.equal(projectionOf(encodeUtf8(`{"job":"a","data":${data}}`)), null);
  } finally {
    JSON.parse = parse;
  }
  assert.equal(parseCalls, 0);
});

test("deep nesting in a large body is not mistaken for too many values", () => {
  // Values are counted only in a body of at least twice `maxValues` bytes.
  const padding = "x".repeat(2 * DEFAULT_LIMITS.maxValues);
  const body = encodeUtf8(`{"a":${"[".repeat(1_001)}${"]".repeat(1_001)},"b":"${padding}"}`);
  assert.equal(hasTooManyValues(body), false);
  // The root object, 1,001 arrays and the padding make 1,003 values.
  assert.equal(hasTooManyValues(body, { maxValues: 1_003 }), false);
  assert.equal(hasTooManyValues(body, { maxValues: 1_002 }), true);
  assert.match(countFaultOf(body, "orders")?.problem ?? "", /too much nesting/);
});
