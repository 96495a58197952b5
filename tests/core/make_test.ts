/**
 * Tests `EnvelopeCodec.make()` and `fromMessage()` (`core/codec.ts`), and their input checks
 * (`core/make.ts`). An _extension_ is a field that the application adds to `meta`, after its five
 * core fields. Errors locate a field by its JSON pointer.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { inspect } from "node:util";
import { EnvelopeCodec, SCHEMA_VERSION, SOURCE_LANG } from "../../core/codec.ts";
import { EncodeMemo, encodeNew } from "../../core/encode.ts";
import type { PolyglotMessage } from "../../core/polyglot_message.ts";
import { test } from "../fixtures/harness.ts";

const UUID_V4 = /^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$/;

function assertThrowsInvalidDataAt(pointer: string, make: () => unknown): void {
  assert.throws(make, (error: Error & { code?: string }) => {
    assert.equal(error.code, "invalid_data");
    assert.ok(error.message.startsWith(`Cannot encode ${pointer}: `), error.message);
    return true;
  });
}

// Contract: C5, C7, C11, C89, C93.
test("EnvelopeCodec.make() returns the contract's fields, in the contract's order", () => {
  const envelope = EnvelopeCodec.make("urn:babel:shop:paid", { id: 7 }, { now: 1760000000123.9 });
  assert.deepEqual(Object.keys(envelope), ["job", "trace_id", "data", "meta", "attempts"]);
  assert.deepEqual(Object.keys(envelope.meta), [
    "id",
    "queue",
    "lang",
    "schema_version",
    "created_at",
  ]);
  const { trace_id, meta } = envelope;
  assert.match(trace_id, UUID_V4);
  assert.match(meta.id, UUID_V4);
  assert.notEqual(trace_id, meta.id);
  assert.deepEqual(envelope, {
    job: "urn:babel:shop:paid",
    trace_id,
    data: { id: 7 },
    meta: {
      id: meta.id,
      queue: "default",
      lang: "node",
      schema_version: 1,
      created_at: 1760000000123,
    },
    attempts: 0,
  });
});

// Contract: C5, C7, C11, C89, C93.
test("the codec exports SCHEMA_VERSION as 1 and SOURCE_LANG as node", () => {
  assert.equal(SCHEMA_VERSION, 1);
  assert.equal(EnvelopeCodec.SCHEMA_VERSION, 1);
  assert.equal(SOURCE_LANG, "node");
  assert.equal(EnvelopeCodec.SOURCE_LANG, "node");
});

test("EnvelopeCodec.make() sets created_at to the current time by default", () => {
  const before = Date.now();
  const created = EnvelopeCodec.make("u", {}).meta.created_at;
  assert.ok(Number.isInteger(created), `created_at is ${created}`);
  assert.ok(
    created >= before && created <= Date.now(),
    `created_at is ${created}, and the test started at ${before}`,
  );
});

test("EnvelopeCodec.make() calls newId for the trace id, and then for the message id", () => {
  let next = 0;
  const made = EnvelopeCodec.make("u", {}, { newId: () => `id-${++next}` });
  assert.equal(made.trace_id, "id-1");
  assert.equal(made.meta.id, "id-2");
});

// Contract: C9.
test("EnvelopeCodec.make() trims only ASCII whitespace from the URN", () => {
  const jobFor = (urn: string): string => EnvelopeCodec.make(urn, {}).job;
  assert.equal(jobFor("\f urn:babel:a:b\v"), "urn:babel:a:b");
  assert.equal(jobFor("\u2003urn:babel:a:b"), "\u2003urn:babel:a:b");
  assert.equal(jobFor("\ufeff"), "\ufeff");
  assert.equal(jobFor("any text, no pattern"), "any text, no pattern");
});

// Contract: C9.
test("EnvelopeCodec.make() trims only ASCII whitespace from traceId, and replaces a blank or null id", () => {
  const traceIdFor = (traceId: string | null): string =>
    EnvelopeCodec.make("u", {}, { traceId }).trace_id;
  assert.equal(traceIdFor(" t1\t"), "t1");
  assert.equal(traceIdFor("\u00a0"), "\u00a0");
  assert.match(traceIdFor(" \r\n"), UUID_V4);
  assert.match(traceIdFor(null), UUID_V4);
});

for (const urn of ["", " \t\n\v\f\r", undefined, null, 7]) {
  test(`EnvelopeCodec.make() throws invalid_envelope if the URN is ${inspect(urn)}`, () => {
    assert.throws(() => EnvelopeCodec.make(urn as string, {}), {
      name: "BabelQueueError",
      code: "invalid_envelope",
    });
  });
}

// Contract: C94.
test("EnvelopeCodec.make() uses the default queue if the queue's name is empty", () => {
  assert.equal(EnvelopeCodec.make("u", {}, { queue: "" }).meta.queue, "default");
  assert.equal(EnvelopeCodec.make("u", {}, { queue: "orders" }).meta.queue, "orders");
});

const NON_STRINGS: { value: unknown; description: string }[] = [
  { value: 5, description: "5" },
  { value: 0, description: "0" },
  { value: 7n, description: "7" },
  { value: true, description: "true" },
  { value: Symbol("s"), description: "Symbol(s)" },
  { value: {}, description: "of type object" },
  { value: () => {}, description: "of type function" },
  { value: ["q"], description: "an array" },
  { value: Object.create(null), description: "of type object" },
];

for (const name of ["queue", "traceId"] as const) {
  for (const { value, description } of NON_STRINGS) {
    test(`make() and encodeNew() refuse ${inspect(value)} as ${name}, and name the option`, () => {
      const expectedError = {
        code: "invalid_envelope",
        message: `Cannot create an envelope: '${name}' must be a string, but is ${description}`,
      };
      const options = { [name]: value } as object;
      assert.throws(() => EnvelopeCodec.make("u", {}, options), expectedError);
      const encodeOptions = { queue: "q", nowMs: 1, ...options };
      assert.throws(() => encodeNew("u", {}, encodeOptions), expectedError);

      // The second call shows that the memo has not cached the invalid value.
      const memo = new EncodeMemo();
      for (let round = 0; round < 2; round++) {
        assert.throws(() => encodeNew("u", {}, { ...encodeOptions, memo }), expectedError);
      }
    });
  }
}

test("EnvelopeCodec.fromMessage() refuses a trace id that is not a string", () => {
  const message = { getBabelUrn: () => "u", toPayload: () => ({}), getBabelTraceId: () => 5 };
  assert.throws(() => EnvelopeCodec.fromMessage(message as never), { code: "invalid_envelope" });
});

for (const none of [undefined, null]) {
  test(`EnvelopeCodec.make() uses the defaults if queue and traceId are ${none}`, () => {
    const made = EnvelopeCodec.make("u", {}, { queue: none as never, traceId: none });
    assert.equal(made.meta.queue, "default");
    assert.match(made.trace_id, /^[0-9a-f]{8}-/);
  });
}

// Contract: C92.
test("EnvelopeCodec.make() copies the top level of data", () => {
  const data = { a: 1, inner: { b: 2 } };
  const envelope = EnvelopeCodec.make("u", data);
  data.a = 5;
  assert.deepEqual(envelope.data, { a: 1, inner: { b: 2 } });
});

// Contract: C92.
test("EnvelopeCodec.make() copies __proto__ and constructor in data as ordinary fields", () => {
  const data = JSON.parse('{"__proto__":{"x":1},"constructor":2}');
  const copy = EnvelopeCodec.make("u", data).data;
  assert.deepEqual(Object.keys(copy), ["__proto__", "constructor"]);
  assert.equal(Object.getPrototypeOf(copy), Object.prototype);
});

// Contract: C92.
test("EnvelopeCodec.make() turns null or undefined data into an empty object", () => {
  assert.deepEqual(EnvelopeCodec.make("u", null).data, {});
  assert.deepEqual(EnvelopeCodec.make("u", undefined).data, {});
});

// Contract: C92.
test("EnvelopeCodec.make() uses the result of data.toJSON", () => {
  const dated = { at: new Date(0), toJSON: (): object => ({ at: 0 }) };
  assert.deepEqual(EnvelopeCodec.make("u", dated).data, { at: 0 });
});

// Contract: C92.
test("EnvelopeCodec.make() refuses data that is not a JSON object", () => {
  for (const data of [[], [1], "x", 7, true, () => {}, new Date(0)]) {
    assert.throws(
      () => EnvelopeCodec.make("u", data as object),
      { code: "invalid_data" },
      `data: ${inspect(data)}`,
    );
  }
});

const cyclicData: Record<string, unknown> = {};
cyclicData["self"] = [cyclicData];

// A JSON pointer escapes `~` as `~0`, and `/` as `~1`.
const UNWRITABLE_DATA = [
  { what: "NaN", data: { a: { "b/c": [1, Number.NaN] } }, pointer: "/data/a/b~1c/1" },
  { what: "-Infinity", data: { "~": -Infinity }, pointer: "/data/~0" },
  { what: "undefined in an array", data: { a: [undefined] }, pointer: "/data/a/0" },
  { what: "a hole in an array", data: { a: [1, , 3] }, pointer: "/data/a/1" },
  { what: "a function in an array", data: { a: [() => {}] }, pointer: "/data/a/0" },
  { what: "a symbol in an array", data: { a: [Symbol("s")] }, pointer: "/data/a/0" },
  { what: "a cycle", data: cyclicData, pointer: "/data/self/0" },
  { what: "a bigint that overflows a double", data: { a: 10n ** 400n }, pointer: "/data/a" },
  {
    what: "a toJSON that returns NaN",
    data: { a: { toJSON: () => Number.NaN } },
    pointer: "/data/a",
  },
  { what: "a boxed Infinity", data: { a: new Number(Infinity) }, pointer: "/data/a" },
];

for (const { what, data, pointer } of UNWRITABLE_DATA) {
  test(`EnvelopeCodec.make() refuses data with ${what}, and names the path ${pointer}`, () => {
    assertThrowsInvalidDataAt(pointer, () => EnvelopeCodec.make("u", data));
  });
}

// Contract: C54.
test("EnvelopeCodec.make() puts extensions after the five core fields of meta", () => {
  const ext = { acme: { tier: "gold" } };
  const { meta } = EnvelopeCodec.make("u", {}, { meta: { ext, flag: true } });
  assert.deepEqual(Object.keys(meta).slice(5), ["ext", "flag"]);
  assert.equal(meta["ext"], ext);
});

// Contract: C52.
test("EnvelopeCodec.make() refuses an extension with the name of a core or forbidden field", () => {
  const names = [
    "id",
    "queue",
    "lang",
    "schema_version",
    "created_at",
    "max_retries",
    "attempts",
    "source",
    "ts",
  ];
  for (const name of names) {
    assert.throws(() => EnvelopeCodec.make("u", {}, { meta: { [name]: 1 } }), {
      name: "EnvelopeKeyError",
      code: "envelope_key",
      pointer: `/meta/${name}`,
    }, `expected an EnvelopeKeyError for /meta/${name}`);
  }
});

// Contract: C52.
test("EnvelopeCodec.make() accepts an extension whose name is a forbidden name in upper case", () => {
  assert.equal(EnvelopeCodec.make("u", {}, { meta: { TS: 1 } }).meta["TS"], 1);
});

const cyclicExtension: Record<string, unknown> = {};
cyclicExtension["self"] = cyclicExtension;

const UNWRITABLE_META = [
  { what: "contains NaN", meta: { x: Number.NaN }, pointer: "/meta/x" },
  {
    what: "contains Infinity",
    meta: { ext: { acme: [1, Infinity] } },
    pointer: "/meta/ext/acme/1",
  },
  { what: "has undefined in an array", meta: { ext: [undefined] }, pointer: "/meta/ext/0" },
  { what: "contains a cycle", meta: { ext: cyclicExtension }, pointer: "/meta/ext/self" },
  { what: "is an array", meta: [] as never, pointer: "/meta" },
  { what: "has a toJSON that returns a number", meta: { toJSON: () => 7 }, pointer: "/meta" },
];

for (const { what, meta, pointer } of UNWRITABLE_META) {
  // Contract: C54.
  test(`EnvelopeCodec.make() refuses a meta that ${what}, and names the path ${pointer}`, () => {
    assertThrowsInvalidDataAt(pointer, () => EnvelopeCodec.make("u", {}, { meta }));
  });
}

test("EnvelopeCodec.make() refuses a core field's name in the result of meta.toJSON", () => {
  class Ext {
    toJSON(): object {
      return { id: "mine" };
    }
  }
  for (const meta of [new Ext(), { toJSON: () => ({ id: "mine" }) }]) {
    assert.throws(() => EnvelopeCodec.make("u", {}, { meta: meta as object as { x: 1 } }), {
      name: "EnvelopeKeyError",
      pointer: "/meta/id",
    }, `expected an EnvelopeKeyError for /meta/id in ${inspect(meta)}`);
  }
});

test("EnvelopeCodec.make() ignores a core field's name that meta.toJSON leaves out", () => {
  const extensions = { id: "hidden", toJSON: () => ({ ext: 1 }) };
  const { meta } = EnvelopeCodec.make("u", {}, { meta: extensions });
  assert.deepEqual(Object.keys(meta).slice(5), ["ext"]);
  assert.notEqual(meta.id, "hidden");
});

class Paid implements PolyglotMessage {
  getBabelUrn(): string {
    return " urn:babel:shop:paid";
  }
  toPayload(): object {
    return { id: 7 };
  }
}

// Contract: C95, C96.
test("EnvelopeCodec.fromMessage() builds an envelope from getBabelUrn() and toPayload()", () => {
  const envelope = EnvelopeCodec.fromMessage(new Paid());
  assert.equal(envelope.job, "urn:babel:shop:paid");
  assert.equal(envelope.meta.queue, "default");
  assert.deepEqual(envelope.data, { id: 7 });
  assert.match(envelope.trace_id, UUID_V4);
});

// Contract: C95, C96.
test("EnvelopeCodec.fromMessage() trims the result of getBabelTraceId(), and replaces a blank or missing id", () => {
  const traceIdFor = (id: string | null | undefined): string =>
    EnvelopeCodec.fromMessage(Object.assign(new Paid(), { getBabelTraceId: () => id }), "shop")
      .trace_id;
  assert.equal(traceIdFor("t1 "), "t1");
  for (const none of [null, undefined, " "]) assert.match(traceIdFor(none), UUID_V4);
});

test("EnvelopeCodec.fromMessage() refuses a value without getBabelUrn() or toPayload()", () => {
  for (const value of [null, undefined, 5, {}, { getBabelUrn: () => "u" }]) {
    assert.throws(
      () => EnvelopeCodec.fromMessage(value as never),
      { code: "invalid_envelope" },
      `message: ${inspect(value)}`,
    );
  }
});
