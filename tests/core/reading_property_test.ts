/**
 * Tests `readEnvelope()` (`core/reading.ts`) on generated bodies. It must agree with the _reference
 * reader_ in `reference.ts`. It must also be _consistent_: the result is the same for text and for
 * bytes, and with or without leading whitespace.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import * as fc from "fast-check";
import { bytes, text } from "../fixtures/bytes.ts";
import { type EnvelopeReading, readEnvelope, type Validation } from "../../core/reading.ts";
import { test } from "../fixtures/harness.ts";
import { canonicalBodies, documents } from "./documents.ts";
import { referenceRead } from "./reference.ts";

function routingFieldsOf(reading: EnvelopeReading): object {
  const { urn, traceId, messageId, metaQueue, attempts } = reading;
  return { urn, traceId, messageId, metaQueue, attempts };
}

/** Returns every field except `canonical`, which depends on the body's layout. */
function comparableFieldsOf(validation: Validation): object {
  const { cause, data, meta, envelopeAttempts, missing, versionSupported } = validation;
  return {
    status: validation.status,
    cause,
    data,
    meta,
    envelopeAttempts,
    missing,
    versionSupported,
    inexactIntegers: validation.inexactIntegers,
    warnings: validation.warnings,
    envelope: validation.envelope(),
  };
}

/** Returns true if `JSON.parse` reads the text as an object. */
function isJsonObject(text: string): boolean {
  try {
    const value: unknown = JSON.parse(text);
    return typeof value === "object" && value !== null && !Array.isArray(value);
  } catch {
    return false;
  }
}

function assertReadCorrectly(text: string): void {
  const reading = readEnvelope(text);
  const routingBeforeValidation = routingFieldsOf(reading);
  const validation = reading.validate();
  const expected = referenceRead(text);
  assert.equal(expected !== null, isJsonObject(text) && text.isWellFormed(), text);
  if (expected === null) {
    assert.notEqual(validation.status, "ok", text);
    assert.equal(reading.urn, "");
  } else {
    const { status, inexactIntegers, ...expectedRouting } = expected;
    assert.equal(validation.status, status, text);
    assert.deepEqual(routingFieldsOf(reading), expectedRouting, text);
    if (status === "ok") {
      assert.deepEqual(validation.envelope()["data"] ?? null, validation.data);
      assert.equal(validation.inexactIntegers, inexactIntegers, text);
      assert.deepEqual(validation.data, JSON.parse(text).data ?? null, text);
      if (validation.canonical) assert.deepEqual(routingBeforeValidation, expectedRouting, text);
    }
  }

  // A leading space makes the body non-canonical, so that the canonical fast path is skipped.
  const withLeadingSpace = readEnvelope(` ${text}`).validate();
  assert.equal(withLeadingSpace.canonical, false);
  assert.deepEqual(comparableFieldsOf(validation), comparableFieldsOf(withLeadingSpace), text);

  // Text with a lone surrogate has no UTF-8 form to compare with.
  if (!text.isWellFormed()) return;
  const fromBytes = readEnvelope(bytes(text));
  assert.deepEqual(routingFieldsOf(fromBytes), routingBeforeValidation, text);
  assert.deepEqual(comparableFieldsOf(fromBytes.validate()), comparableFieldsOf(validation), text);
  assert.deepEqual(routingFieldsOf(fromBytes), routingFieldsOf(reading), text);
}

test("readEnvelope() is consistent and matches the reference reader on misleading bodies", async () => {
  await fc.assert(fc.property(documents, assertReadCorrectly), { numRuns: 4000 });
});

test("readEnvelope() is consistent and matches the reference reader on every prefix of a body", () => {
  const body = canonicalBodies('{"a":[1,{"b":"c\\"}"}],"d":1.5e3}');
  for (let length = 0; length <= body.length; length++) assertReadCorrectly(body.slice(0, length));
});

const BODIES_TO_CORRUPT: readonly string[] = [
  canonicalBodies('{"n":"\u00e9","m":12}'),
  '{"urn":"u","d\\u0061ta":{"job":"x","n":[1.5e3,null]},"meta":{"id":"\u00e9","schema_version":1},' +
  '"attempts":3,"attempts":4,"dead_letter":null}',
];

test("readEnvelope() is consistent and matches the reference reader after any bit is flipped", () => {
  for (const body of BODIES_TO_CORRUPT.map((json) => bytes(json))) {
    for (const [at, byte] of body.entries()) {
      for (const mask of [1, 2, 4, 8, 16, 32, 64, 128, 255]) {
        const flipped = body.with(at, byte ^ mask);
        const json = text(flipped);
        if (json.includes("\ufffd")) {
          // The flip made the body invalid UTF-8.
          const { status } = readEnvelope(flipped).validate();
          assert.equal(status, "poison", json);
        } else assertReadCorrectly(json);
      }
    }
  }
});

test("readEnvelope() never throws, whatever the bytes", async () => {
  const anyBytes = fc.oneof(
    fc.uint8Array({ maxLength: 64 }),
    fc.tuple(fc.uint8Array({ maxLength: 8 }), documents, fc.uint8Array({ maxLength: 8 })).map(
      ([before, text, after]) => Uint8Array.from([...before, ...bytes(text), ...after]),
    ),
    fc.string({ unit: "binary" }),
  );
  await fc.assert(
    fc.property(anyBytes, fc.boolean(), (body, bigint) => {
      const reading = readEnvelope(body, { bigint });
      assert.equal(typeof reading.urn, "string");
      const { status } = reading.validate();
      assert.ok(["ok", "no_identity", "poison"].includes(status), `the status is ${status}`);
      assert.equal(typeof reading.validate().inexactIntegers, "boolean");
      assert.equal(typeof reading.validate().envelope(), "object");
    }),
    { numRuns: 2000 },
  );
});
