/**
 * Tests the reader on large and deeply nested bodies.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { bytes } from "../fixtures/bytes.ts";
import { identityVerdict } from "../../core/identity.ts";
import { poisonBlock, poisonRecord } from "../../core/poison.ts";
import { readEnvelope } from "../../core/reading.ts";
import { reemit } from "../../core/splice.ts";
import { test } from "../fixtures/harness.ts";
import { canonicalBodies } from "./documents.ts";

const SIZE = 1_000_000;
const BLOCK = poisonBlock({ cause: "x", originalQueue: "q", attempts: 0, failedAtMs: 0 });

/** Bodies that punish recursion and anything that grows faster than the body. */
function hostile(): [name: string, body: string, ok: boolean][] {
  const digits = "1".repeat(SIZE);
  const many = (text: string, join = ","): string =>
    new Array(Math.floor(SIZE / (text.length + 1))).fill(text).join(join);
  return [
    ["open arrays", "[".repeat(SIZE), false],
    ["open objects", '{"a":'.repeat(SIZE / 5), false],
    ["open arrays in data", canonicalBodies(`{"a":${"[".repeat(SIZE)}}`), false],
    [
      "closed arrays in data",
      canonicalBodies(`{"a":${"[".repeat(SIZE / 2)}${"]".repeat(SIZE / 2)}}`),
      false,
    ],
    ["closing brackets", canonicalBodies(`{"a":${"]".repeat(SIZE)}}`), false],
    ["quotes", '"'.repeat(SIZE), false],
    ["quotes in an object", `{${'"'.repeat(SIZE)}`, false],
    ["backslashes", `{"job":"${"\\".repeat(SIZE)}`, false],
    ["escaped quotes", `{"job":"${'\\"'.repeat(SIZE / 2)}`, false],
    ["escapes in data", canonicalBodies(`{"a":"${"\\\\".repeat(SIZE / 2)}"}`), true],
    ["surrogate escapes", `{"job":"u","a":"${"\\ud83d\\ude00".repeat(SIZE / 12)}"}`, true],
    ["white space", " ".repeat(SIZE), false],
    ["white space and a word", `${" ".repeat(SIZE)}nul`, false],
    ["one long number in data", canonicalBodies(`{"n":${digits}}`), false],
    ["one long number", `{"job":"u","n":${digits}}`, true],
    ["one long fraction", canonicalBodies(`{"n":0.${digits}}`), true],
    ["one long exponent", canonicalBodies(`{"n":1e${digits}}`), false],
    ["exponents in a string", canonicalBodies(`{"n":"${many("1e999")}"}`), true],
    ["a long count", `{"job":"u","attempts":${digits}}`, false],
    ["many members", `{"job":"u",${many('"a":0')}}`, true],
    ["many jobs", `{${many('"job":"u"')}}`, true],
    ["many urns", `{${many('"urn":"u"')}}`, true],
    ["many metas", `{"job":"u",${many('"meta":{"ts":1}')}}`, true],
    ["many data", `{"job":"u",${many('"data":{}')}}`, true],
    ["many escaped names", `{"job":"u",${many('"\\u006aob2":0')}}`, true],
    ["many tails", canonicalBodies(`{"a":"x"},${many('"meta":{"id":""}')}`), true],
    ["many heads", canonicalBodies().slice(0, 20).repeat(SIZE / 20), false],
    ["a long urn", canonicalBodies().replace("urn:", "u".repeat(SIZE)), true],
    ["a long name", `{"job":"u","${"n".repeat(SIZE)}":1}`, true],
    ["NUL", "\0".repeat(SIZE), false],
    ["commas", `{${",".repeat(SIZE)}}`, false],
  ];
}

for (const [name, body, ok] of hostile()) {
  test(`a megabyte of ${name} is validated without recursion`, () => {
    const encoded = bytes(body);
    const reading = readEnvelope(encoded);
    assert.equal(typeof reading.urn, "string");
    assert.equal(reading.validate().status === "ok", ok);
    assert.equal(typeof reading.validate().inexactIntegers, "boolean");
    assert.equal(identityVerdict(body).verdict, reading.validate().status);
    assert(poisonRecord(encoded, BLOCK).length > encoded.length / 2);
    if (ok) assert(reemit(encoded, { attempts: 1 }).length > 2);
  });
}
