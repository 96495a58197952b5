/**
 * Tests that the codec and the header helpers (`core/`) treat a field named `__proto__` as an
 * ordinary field, so that a message cannot change an object's prototype.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { inspect } from "node:util";
import { EnvelopeCodec } from "../../core/codec.ts";
import { annotate } from "../../core/dead_letter.ts";
import { encodeNew } from "../../core/encode.ts";
import { recordHeaders, sanitizeHeaders } from "../../core/headers.ts";
import { readEnvelope } from "../../core/reading.ts";
import { test } from "../fixtures/harness.ts";

const PROTO = "__proto__";

/**
 * Calls `run` with the accessor `Object.prototype.__proto__` installed. Deno removes the accessor,
 * which makes an assignment to `__proto__` harmless, and would hide a bug from these tests.
 */
function withAccessor(run: () => void): void {
  const before = Object.getOwnPropertyDescriptor(Object.prototype, PROTO);
  Object.defineProperty(Object.prototype, PROTO, {
    configurable: true,
    enumerable: false,
    get(this: object): unknown {
      return Object.getPrototypeOf(this);
    },
    set(this: object, prototype: object | null): void {
      if (typeof prototype === "object") Object.setPrototypeOf(this, prototype);
    },
  });
  try {
    const probe: Record<string, unknown> = {};
    probe[PROTO] = { seen: true };
    assert.equal(probe["seen"], true, "the installed accessor did not set the prototype");
    run();
  } finally {
    if (before) Object.defineProperty(Object.prototype, PROTO, before);
    else delete (Object.prototype as unknown as Record<string, unknown>)[PROTO];
  }
}

/** Calls `run` with the accessor removed, because Node and Bun have it by default. */
function withoutAccessor(run: () => void): void {
  const before = Object.getOwnPropertyDescriptor(Object.prototype, PROTO);
  delete (Object.prototype as unknown as Record<string, unknown>)[PROTO];
  try {
    run();
  } finally {
    if (before) Object.defineProperty(Object.prototype, PROTO, before);
  }
}

/** Asserts that `object` has its own `__proto__` field, and that its prototype is unchanged. */
function assertProtoField(
  object: unknown,
  expected: unknown,
  { prototype }: { prototype: object | null } = { prototype: Object.prototype },
): void {
  assert.ok(typeof object === "object" && object !== null, `not an object: ${inspect(object)}`);
  assert.equal(Object.getPrototypeOf(object), prototype);
  const descriptor = Object.getOwnPropertyDescriptor(object, PROTO);
  assert.ok(descriptor, `__proto__ is not among the own fields: ${Object.keys(object)}`);
  assert.deepEqual(descriptor.value, expected);
}

const BODY = `{"job":"u","trace_id":"t","data":{"${PROTO}":{"a":1},"n":12345678901234567890},` +
  `"meta":{"id":"i","schema_version":1,"${PROTO}":{"b":2}},"attempts":0,"${PROTO}":{"c":3}}`;

const objectWithProtoField = (): Record<string, unknown> => JSON.parse(`{"${PROTO}":{"a":1}}`);

for (const installsAccessor of [true, false]) {
  const setup = installsAccessor ? "with the accessor installed" : "without the accessor";
  const testProtoField = (result: string, run: () => void): void =>
    // Contract: C73.
    test(`a field named __proto__ ${result}, ${setup}`, () =>
      installsAccessor ? withAccessor(run) : withoutAccessor(run));

  testProtoField("is preserved when a body is read", () => {
    const withForbiddenFields = BODY.replace('"job":"u"', '"job":"u","urn":"x","timestamp":1')
      .replace('"id":"i"', '"id":"i","ts":1');
    for (const body of [BODY, withForbiddenFields]) {
      for (const bigint of [false, true]) {
        const validation = readEnvelope(body, { bigint }).validate();
        assert.equal(validation.status, "ok");
        assertProtoField(validation.envelope(), { c: 3 });
        assertProtoField(validation.data, { a: 1 });
        assertProtoField(validation.meta, { b: 2 });
        const decoded = EnvelopeCodec.decode(body, { bigint });
        assertProtoField(decoded, { c: 3 });
        assertProtoField(decoded["meta"], { b: 2 });
      }
    }
  });

  testProtoField("is preserved when an envelope is created and encoded", () => {
    const made = EnvelopeCodec.make("u", objectWithProtoField(), { meta: objectWithProtoField() });
    assertProtoField(made.data, { a: 1 });
    assertProtoField(made.meta, { a: 1 });
    const { text } = encodeNew("u", objectWithProtoField(), {
      queue: "q",
      nowMs: 1,
      meta: objectWithProtoField(),
    });
    for (const written of [text, EnvelopeCodec.encode(made)]) {
      // The field occurs in `data` and in `meta`, which splits the text into three parts.
      assert.equal(written.split(`"${PROTO}":{"a":1}`).length, 3, written);
    }
  });

  testProtoField("is preserved when an envelope is annotated and encoded", () => {
    const record = annotate({ ...EnvelopeCodec.decode(BODY) }, "failed", "q");
    assertProtoField(record, { c: 3 });
    const written = EnvelopeCodec.encode(record);
    assert.ok(written.includes(`"${PROTO}":{"c":3}`), written);
  });

  testProtoField("is encoded if the toJSON of an envelope or its meta returns it", () => {
    const envelope = JSON.parse(`{"${PROTO}":{"a":1},"job":"u"}`);
    envelope.toJSON = (): object => JSON.parse(`{"${PROTO}":{"a":1},"job":"u"}`);
    envelope.meta = { toJSON: objectWithProtoField };
    assert.equal(EnvelopeCodec.encode(envelope), `{"${PROTO}":{"a":1},"job":"u"}`);
    delete envelope.toJSON;
    assert.equal(
      EnvelopeCodec.encode(envelope),
      `{"${PROTO}":{"a":1},"job":"u","meta":{"${PROTO}":{"a":1}}}`,
    );
  });

  testProtoField("is preserved when headers are copied", () => {
    const headers = JSON.parse(`{"${PROTO}":"x","bq-replay-bypass":"1","tenant":"7"}`);
    const clean = sanitizeHeaders(headers);
    assertProtoField(clean, "x", { prototype: null });
    assertProtoField(recordHeaders(clean), "x", { prototype: null });
  });
}
