/**
 * Tests the limits on a body, and the reading of a large body in pieces.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import fc from "fast-check";
import { poisonBlock, poisonRecord } from "@bq/core/codec";
import { countFaultOf } from "../../core/body_count.ts";
import { DEFAULT_LIMITS, findExceededLimit, hasTooManyValues } from "../../core/limits.ts";
import { everyPiece } from "../../core/pieces.ts";
import { projectionOf } from "../../core/projection.ts";
import { hasLoneSurrogateEscape } from "../../core/surrogates.ts";
import { decodeUtf8, encodeUtf8 } from "../../core/text.ts";
import { orUndefined } from "../../core/thrown.ts";
import { test } from "../fixtures/harness.ts";

const SEEDED = { seed: 20_262, numRuns: 500 };
const tricky = fc.constantFrom(...'"\\,:[]{} a€\n', "😀", "한");
const root = fc.dictionary(fc.string({ unit: tricky }), fc.jsonValue({ stringUnit: tricky }));

const members = (value: unknown): unknown[] =>
  typeof value === "object" && value !== null ? Object.values(value) : [];
const count = (value: unknown): number =>
  members(value).reduce((sum: number, member) => sum + count(member), 1);
const depth = (value: unknown): number =>
  typeof value === "object" && value !== null ? 1 + Math.max(0, ...members(value).map(depth)) : 0;

test("a body at a limit passes, and one past it does not", () => {
  fc.assert(
    fc.property(root, fc.nat(2), (data, indent) => {
      const value = { data };
      const body = encodeUtf8(JSON.stringify(value, null, indent));
      const exact = { maxBytes: body.length, maxValues: count(value), maxNesting: depth(value) };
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

test("the pieces of a body are all JSON exactly when the body is", () => {
  const isJson = (text: string): boolean =>
    orUndefined(() => JSON.parse(text)) !== undefined && !hasLoneSurrogateEscape(text);
  const escaped = (text: string): string =>
    text.replace(/[^\0-~]/g, (unit) => `\\u${unit.charCodeAt(0).toString(16)}`);
  const damage = fc.tuple(fc.nat(), fc.nat(1), fc.constantFrom("", ...',:"[]{}0\\'));
  fc.assert(
    fc.property(root, fc.boolean(), damage, fc.integer({ min: 1, max: 9 }), (...given) => {
      const [value, asAscii, [place, removed, added], size] = given;
      const text = asAscii ? escaped(JSON.stringify(value)) : JSON.stringify(value, null, 1);
      assert.ok(everyPiece(encodeUtf8(text), isJson, size), text);
      const at = place % text.length;
      const damaged = encodeUtf8(text.slice(0, at) + added + text.slice(at + removed));
      assert.equal(everyPiece(damaged, isJson, size), isJson(decodeUtf8(damaged)!), text);
    }),
    SEEDED,
  );
});

test("no piece grows with the body", () => {
  const lists = [
    "{},".repeat(20_000),
    `"${"€".repeat(20_000)}",`,
    `"${"\\ud83d\\ude00".repeat(5_000)}",`,
  ];
  for (const list of lists) {
    const body = encodeUtf8(`{"data":[${list}0]}`);
    assert.ok(everyPiece(body, (text) => text.length < 1_100, 1_000));
  }
});

test("the poison record of a large body keeps every byte", () => {
  const block = poisonBlock({ cause: "c", originalQueue: "q", attempts: 0, failedAtMs: 0 });
  const recordOf = (text: string) => JSON.parse(decodeUtf8(poisonRecord(encodeUtf8(text), block))!);
  const data = { text: '€"😀'.repeat(70_000) };
  const open = JSON.stringify({ data }).slice(0, -1);
  assert.deepEqual(recordOf(`${open}}`), { data, dead_letter: block });
  for (const text of [open, `${open},"dead_letter":{}}`]) {
    assert.deepEqual(recordOf(text), { raw: text, dead_letter: block });
  }
});

test("a body with too many values is not parsed for its projection", () => {
  const data = `{"list":[${"0,".repeat(DEFAULT_LIMITS.maxValues)}0]}`;
  assert.equal(projectionOf(encodeUtf8(`{"job":"a","data":${data}}`)), null);
});

test("deep nesting in a large body is not mistaken for too many values", () => {
  const padding = "x".repeat(2 * DEFAULT_LIMITS.maxValues);
  const body = encodeUtf8(`{"a":${"[".repeat(1_001)}${"]".repeat(1_001)},"b":"${padding}"}`);
  assert.equal(hasTooManyValues(body), false);
  assert.equal(hasTooManyValues(body, { maxValues: 1_003 }), false);
  assert.equal(hasTooManyValues(body, { maxValues: 1_002 }), true);
  assert.match(countFaultOf(body, "orders")?.problem ?? "", /too much nesting/);
});
