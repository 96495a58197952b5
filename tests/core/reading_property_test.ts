/**
 * Compares `readEnvelope()` with the reference reader on generated bodies.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import fc from "fast-check";
import { bytes, text } from "../fixtures/bytes.ts";
import { type EnvelopeReading, readEnvelope, type Validation } from "../../core/reading.ts";
import { test } from "../fixtures/harness.ts";
import { canonicalBodies, documents } from "./documents.ts";
import { referenceRead } from "./reference.ts";

function routingFieldsOf(reading: EnvelopeReading): object {
  const { urn, traceId, messageId, metaQueue, attempts } = reading;
  return { urn, traceId, messageId, metaQueue, attempts };
}

/** Everything but what says how the body was read. */
function factsOf(validation: Validation): object {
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

/** Checks whether the engine's own parser takes a text for one object. */
function isObject(text: string): boolean {
  try {
    const value: unknown = JSON.parse(text);
    return typeof value === "object" && value !== null && !Array.isArray(value);
  } catch {
    return false;
  }
}

function check(text: string): void {
  const reading = readEnvelope(text);
  const before = routingFieldsOf(reading);
  const validation = reading.validate();
  const expected = referenceRead(text);
  assert.equal(expected !== null, isObject(text) && text.isWellFormed(), text);
  if (expected === null) {
    assert.notEqual(validation.status, "ok", text);
    assert.equal(reading.urn, "");
  } else {
    const { status: name, inexactIntegers, ...route } = expected;
    assert.equal(validation.status, name, text);
    assert.deepEqual(routingFieldsOf(reading), route, text);
    if (name === "ok") {
      assert.deepEqual(validation.envelope()["data"] ?? null, validation.data);
      assert.equal(validation.inexactIntegers, inexactIntegers, text);
      assert.deepEqual(validation.data, JSON.parse(text).data ?? null, text);
      if (validation.canonical) assert.deepEqual(before, route, text);
    }
  }
  // White space ahead of it is enough to keep the anchored reader away.
  const long = readEnvelope(` ${text}`).validate();
  assert.equal(long.canonical, false);
  assert.deepEqual(factsOf(validation), factsOf(long), text);
  if (!text.isWellFormed()) return;
  const fromBytes = readEnvelope(bytes(text));
  assert.deepEqual(routingFieldsOf(fromBytes), before, text);
  assert.deepEqual(factsOf(fromBytes.validate()), factsOf(validation), text);
  assert.deepEqual(routingFieldsOf(fromBytes), routingFieldsOf(reading), text);
}

test("readEnvelope() agrees with a simple reader and with itself on misleading documents", () => {
  fc.assert(fc.property(documents, check), { numRuns: 4000 });
});

test("readEnvelope() agrees with itself on every prefix of a body", () => {
  const body = canonicalBodies('{"a":[1,{"b":"c\\"}"}],"d":1.5e3}');
  for (let length = 0; length <= body.length; length++) check(body.slice(0, length));
});

const FLIPPED: readonly string[] = [
  canonicalBodies('{"n":"\u00e9","m":12}'),
  '{"urn":"u","d\\u0061ta":{"job":"x","n":[1.5e3,null]},"meta":{"id":"\u00e9","schema_version":1},' +
  '"attempts":3,"attempts":4,"dead_letter":null}',
];

test("readEnvelope() agrees with a simple reader and with itself on a body with any bit flipped", () => {
  for (const body of FLIPPED.map((json) => bytes(json))) {
    for (const [at, byte] of body.entries()) {
      for (const mask of [1, 2, 4, 8, 16, 32, 64, 128, 255]) {
        const flipped = body.with(at, byte ^ mask);
        const json = text(flipped);
        if (json.includes("\ufffd")) {
          const { status } = readEnvelope(flipped).validate();
          assert.equal(status, "poison", json);
        } else check(json);
      }
    }
  }
});

test("readEnvelope() never throws, whatever the bytes", () => {
  const anyBytes = fc.oneof(
    fc.uint8Array({ maxLength: 64 }),
    fc.tuple(fc.uint8Array({ maxLength: 8 }), documents, fc.uint8Array({ maxLength: 8 })).map(
      ([before, text, after]) => Uint8Array.from([...before, ...bytes(text), ...after]),
    ),
    fc.string({ unit: "binary" }),
  );
  fc.assert(
    fc.property(anyBytes, fc.boolean(), (body, bigint) => {
      const reading = readEnvelope(body, { bigint });
      assert.equal(typeof reading.urn, "string");
      assert(["ok", "no_identity", "poison"].includes(reading.validate().status));
      assert.equal(typeof reading.validate().inexactIntegers, "boolean");
      assert.equal(typeof reading.validate().envelope(), "object");
    }),
    { numRuns: 2000 },
  );
});
