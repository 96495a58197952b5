/**
 * Tests reading, dead-lettering and editing (`core/reading.ts`, `core/poison.ts`, `core/splice.ts`)
 * on bodies of about 1 MB that are deeply nested or highly repetitive.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { bytes } from "../fixtures/bytes.ts";
import { identityVerdict } from "../fixtures/identity_verdict.ts";
import { poisonBlock, poisonRecord } from "../../core/poison.ts";
import { readEnvelope } from "../../core/reading.ts";
import { reemit } from "../../core/splice.ts";
import { test } from "../fixtures/harness.ts";
import { canonicalBodies } from "./documents.ts";

const SIZE = 1_000_000;
const BLOCK = poisonBlock({ cause: "x", originalQueue: "q", attempts: 0, failedAtMs: 0 });

/** Returns bodies that would overflow the stack of a recursive reader, or stall a quadratic one. */
function hostileBodies(): { what: string; body: string; isValid: boolean }[] {
  const digits = "1".repeat(SIZE);
  const repeatToSize = (text: string, join = ","): string =>
    new Array(Math.floor(SIZE / (text.length + 1))).fill(text).join(join);
  return [
    { what: "open arrays", body: "[".repeat(SIZE), isValid: false },
    { what: "open objects", body: '{"a":'.repeat(SIZE / 5), isValid: false },
    {
      what: "open arrays in data",
      body: canonicalBodies(`{"a":${"[".repeat(SIZE)}}`),
      isValid: false,
    },
    {
      what: "closed arrays in data",
      body: canonicalBodies(`{"a":${"[".repeat(SIZE / 2)}${"]".repeat(SIZE / 2)}}`),
      isValid: false,
    },
    {
      what: "closing brackets",
      body: canonicalBodies(`{"a":${"]".repeat(SIZE)}}`),
      isValid: false,
    },
    { what: "quotes", body: '"'.repeat(SIZE), isValid: false },
    { what: "quotes in an object", body: `{${'"'.repeat(SIZE)}`, isValid: false },
    { what: "backslashes", body: `{"job":"${"\\".repeat(SIZE)}`, isValid: false },
    { what: "escaped quotes", body: `{"job":"${'\\"'.repeat(SIZE / 2)}`, isValid: false },
    {
      what: "escapes in data",
      body: canonicalBodies(`{"a":"${"\\\\".repeat(SIZE / 2)}"}`),
      isValid: true,
    },
    {
      what: "surrogate escapes",
      body: `{"job":"u","a":"${"\\ud83d\\ude00".repeat(SIZE / 12)}"}`,
      isValid: true,
    },
    { what: "whitespace", body: " ".repeat(SIZE), isValid: false },
    { what: "whitespace and a word", body: `${" ".repeat(SIZE)}nul`, isValid: false },
    { what: "one long number in data", body: canonicalBodies(`{"n":${digits}}`), isValid: false },
    { what: "one long number", body: `{"job":"u","n":${digits}}`, isValid: true },
    { what: "one long fraction", body: canonicalBodies(`{"n":0.${digits}}`), isValid: true },
    { what: "one long exponent", body: canonicalBodies(`{"n":1e${digits}}`), isValid: false },
    {
      what: "exponents in a string",
      body: canonicalBodies(`{"n":"${repeatToSize("1e999")}"}`),
      isValid: true,
    },
    { what: "a long count", body: `{"job":"u","attempts":${digits}}`, isValid: false },
    { what: "many members", body: `{"job":"u",${repeatToSize('"a":0')}}`, isValid: true },
    { what: "many jobs", body: `{${repeatToSize('"job":"u"')}}`, isValid: true },
    { what: "many urns", body: `{${repeatToSize('"urn":"u"')}}`, isValid: true },
    { what: "many metas", body: `{"job":"u",${repeatToSize('"meta":{"ts":1}')}}`, isValid: true },
    { what: "many data", body: `{"job":"u",${repeatToSize('"data":{}')}}`, isValid: true },
    {
      what: "many escaped names",
      body: `{"job":"u",${repeatToSize('"\\u006aob2":0')}}`,
      isValid: true,
    },
    {
      what: "many tails",
      body: canonicalBodies(`{"a":"x"},${repeatToSize('"meta":{"id":""}')}`),
      isValid: true,
    },
    { what: "many heads", body: canonicalBodies().slice(0, 20).repeat(SIZE / 20), isValid: false },
    {
      what: "a long urn",
      body: canonicalBodies().replace("urn:", "u".repeat(SIZE)),
      isValid: true,
    },
    { what: "a long name", body: `{"job":"u","${"n".repeat(SIZE)}":1}`, isValid: true },
    { what: "NUL", body: "\0".repeat(SIZE), isValid: false },
    { what: "commas", body: `{${",".repeat(SIZE)}}`, isValid: false },
  ];
}

for (const { what, body, isValid } of hostileBodies()) {
  test(`a megabyte of ${what} is ${isValid ? "accepted" : "rejected"} without a stack overflow`, () => {
    const encoded = bytes(body);
    const reading = readEnvelope(encoded);
    assert.equal(typeof reading.urn, "string");
    const { status, cause } = reading.validate();
    assert.equal(status === "ok", isValid, `the status is ${status}, with the cause "${cause}"`);
    assert.equal(typeof reading.validate().inexactIntegers, "boolean");
    assert.equal(identityVerdict(body).verdict, reading.validate().status);

    // The size bounds are loose. What matters is that both calls finish.
    const record = poisonRecord(encoded, BLOCK);
    assert.ok(record.length > encoded.length / 2, `the dead letter has ${record.length} bytes`);
    if (isValid) {
      const retry = reemit(encoded, { attempts: 1 });
      assert.ok(retry.length > 2, `the edited body has ${retry.length} bytes`);
    }
  });
}
