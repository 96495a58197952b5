/**
 * Tests the two encoders: `EnvelopeCodec.encode()` (`core/codec.ts`), which serializes an envelope
 * object, and `encodeNew()` (`core/encode.ts`), which writes a new message's text directly.
 *
 * An _extension_ is a field that the application adds to `meta`. A _forbidden_ field, such as
 * `timestamp`, must never be written. Errors locate a field by its JSON pointer.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { inspect } from "node:util";
import * as fc from "fast-check";
import { text } from "../fixtures/bytes.ts";
import { EnvelopeCodec } from "../../core/codec.ts";
import { EncodeMemo, encodeNew } from "../../core/encode.ts";
import type { Envelope } from "../../core/envelope.ts";
import { readEnvelope } from "../../core/reading.ts";
import { test } from "../fixtures/harness.ts";

function sequentialIds(): () => string {
  let next = 0;
  return () => `id-${++next}`;
}

function assertContains(json: string, part: string): void {
  assert.ok(json.includes(part), `expected ${part} in ${json}`);
}

// Contract: C1, C2, C12–C14, C323.
test("EnvelopeCodec.encode() writes compact JSON, and escapes only what JSON requires", () => {
  const text = 'a/b<>&\u2028\u00e9\u{1f600}\u007f\u0001"\\\n';
  const envelope = EnvelopeCodec.make("u", { text }, { now: 1, newId: sequentialIds() });
  assert.equal(
    EnvelopeCodec.encode(envelope),
    '{"job":"u","trace_id":"id-1","data":{"text":"a/b<>&\u2028\u00e9\u{1f600}\u007f\\u0001' +
      '\\"\\\\\\n"},"meta":{"id":"id-2","queue":"default","lang":"node","schema_version":1,' +
      '"created_at":1},"attempts":0}',
  );
});

// Contract: C324.
test("EnvelopeCodec.encode() writes numbers as JavaScript does, and bigints as literals", () => {
  const data = { a: 1.0, b: 1e21, c: 1e-7, d: -0, e: 12345678901234567890n, f: -5n, g: null };
  const text = EnvelopeCodec.encode(EnvelopeCodec.make("u", data));
  assertContains(
    text,
    '"data":{"a":1,"b":1e+21,"c":1e-7,"d":0,"e":12345678901234567890,"f":-5,"g":null}',
  );
  const read = readEnvelope(text, { bigint: true }).validate();
  assert.deepEqual(read.data, {
    a: 1,
    b: 1e21,
    c: 1e-7,
    d: 0,
    e: 12345678901234567890n,
    f: -5,
    g: null,
  });
});

// Contract: C17.
test("EnvelopeCodec.encode() omits fields whose value is undefined, a function or a symbol", () => {
  const data = { a: undefined, b: () => {}, c: Symbol("s"), d: 1, e: [null] };
  const text = EnvelopeCodec.encode(EnvelopeCodec.make("u", data));
  assertContains(text, '"data":{"d":1,"e":[null]}');
});

// Contract: C19.
test("EnvelopeCodec.encode() writes empty data as {}", () => {
  assertContains(EnvelopeCodec.encode(EnvelopeCodec.make("u", {})), '"data":{},');
});

test("EnvelopeCodec.encode() throws for the first forbidden field, in a fixed order", () => {
  const base = EnvelopeCodec.make("u", {});
  const envelope: { [field: string]: unknown; meta: Record<string, unknown> } = {
    ...base,
    urn: "u",
    timestamp: 1,
    meta: { ...base.meta, ts: 1, source: 1, attempts: 1, max_retries: 1 },
  };
  const order = [
    "/timestamp",
    "/meta/max_retries",
    "/meta/attempts",
    "/meta/source",
    "/meta/ts",
    "/urn",
  ];
  // Remove each field after it is reported, to reveal the next.
  for (const pointer of order) {
    assert.throws(() => EnvelopeCodec.encode(envelope), {
      name: "EnvelopeKeyError",
      code: "envelope_key",
      pointer,
    });
    const [, outer = "", inner] = pointer.split("/");
    if (inner === undefined) delete envelope[outer];
    else delete envelope.meta[inner];
  }
  assert.equal(typeof EnvelopeCodec.encode(envelope), "string");
});

// Contract: C17.
test("EnvelopeCodec.encode() throws for a non-finite number in any field, and names its path", () => {
  const base = EnvelopeCodec.make("u", {});
  const cases = [
    { envelope: { ...base, x: [Number.NaN] }, pointer: "/x/0" },
    { envelope: { ...base, data: { n: Infinity } }, pointer: "/data/n" },
    {
      envelope: { ...base, meta: { ...base.meta, ext: { n: Number.NaN } } },
      pointer: "/meta/ext/n",
    },
  ];
  for (const { envelope, pointer } of cases) {
    assert.throws(() => EnvelopeCodec.encode(envelope), (error: Error) => {
      assert.ok(error.message.startsWith(`Cannot encode ${pointer}: `), error.message);
      return true;
    }, pointer);
  }
});

for (const value of [null, undefined, [], "x"]) {
  test(`EnvelopeCodec.encode() throws invalid_envelope if the envelope is ${inspect(value)}`, () => {
    assert.throws(() => EnvelopeCodec.encode(value as never), { code: "invalid_envelope" });
  });
}

test("EnvelopeCodec.encode() allows repeated references, and ignores inherited forbidden fields", () => {
  const shared = { a: [null] };
  const data = { x: shared, y: [shared, shared], n: 12345678901234567890n };
  const made = EnvelopeCodec.make("u", data);
  const text = EnvelopeCodec.encode(Object.assign(Object.create({ timestamp: 1, urn: "x" }), made));
  assertContains(
    text,
    '{"x":{"a":[null]},"y":[{"a":[null]},{"a":[null]}],"n":12345678901234567890}',
  );
});

test("EnvelopeCodec.encode() throws invalid_data, with the cause, if toJSON throws", () => {
  const cause = new Error("from toJSON");
  const data = {
    toJSON(): never {
      throw cause;
    },
  };
  assert.throws(() => EnvelopeCodec.encode({ job: "u", data }), (error: Error) => {
    assert.equal((error as { code?: string }).code, "invalid_data");
    assert.equal(error.cause, cause);
    return true;
  });
});

test("EnvelopeCodec.encode() throws invalid_data, with the cause, if a getter throws", () => {
  const cause = new Error("from a getter");
  const data = {
    get total(): never {
      throw cause;
    },
  };
  assert.throws(() => EnvelopeCodec.encode({ job: "u", data }), (error: Error) => {
    assert.equal((error as { code?: string }).code, "invalid_data");
    assert.equal(error.cause, cause);
    return true;
  });
});

test("EnvelopeCodec.encode() refuses a forbidden field that only toJSON adds", () => {
  const { meta, ...base } = EnvelopeCodec.make("u", {});
  const cases: { envelope: object; pointer: string }[] = [
    { envelope: { toJSON: () => ({ ...base, meta, timestamp: 1 }) }, pointer: "/timestamp" },
    { envelope: { toJSON: () => ({ ...base, meta, urn: "u" }) }, pointer: "/urn" },
    { envelope: { ...base, meta: { toJSON: () => ({ ...meta, ts: 1 }) } }, pointer: "/meta/ts" },
    {
      envelope: { toJSON: () => ({ ...base, meta: { toJSON: () => ({ ...meta, source: 1 }) } }) },
      pointer: "/meta/source",
    },
    {
      envelope: new class {
        toJSON(): object {
          return { ...base, meta: { ...meta, max_retries: 1 } };
        }
      }(),
      pointer: "/meta/max_retries",
    },
  ];
  for (const { envelope, pointer } of cases) {
    assert.throws(() => EnvelopeCodec.encode(envelope as typeof base), {
      name: "EnvelopeKeyError",
      pointer,
    }, pointer);
  }
});

test("EnvelopeCodec.encode() calls meta.toJSON once, and writes its result", () => {
  const made = EnvelopeCodec.make("u", {});
  let toJsonCalls = 0;
  const meta = {
    ts: "never written",
    toJSON(key: string): object {
      toJsonCalls++;
      assert.equal(key, "meta");
      return made.meta;
    },
  };
  assert.equal(EnvelopeCodec.encode({ ...made, meta }), EnvelopeCodec.encode(made));
  assert.equal(toJsonCalls, 1);
});

test("EnvelopeCodec.encode() ignores a toJSON on the result of toJSON, as JSON.stringify does", () => {
  const made = EnvelopeCodec.make("u", {});
  const nestedToJson = { toJSON: () => ({ ...made, toJSON: () => ({ timestamp: 1 }) }) };
  assert.equal(JSON.stringify(nestedToJson), EnvelopeCodec.encode(made));
  assert.equal(EnvelopeCodec.encode(nestedToJson), EnvelopeCodec.encode(made));
});

test("EnvelopeCodec.encode() writes a toJSON that is not a function as an ordinary field", () => {
  const made = EnvelopeCodec.make("u", {});
  assertContains(EnvelopeCodec.encode({ ...made, toJSON: "a text" }), '"a text"');
});

for (const result of [undefined, null, 7, []]) {
  test(`EnvelopeCodec.encode() throws if the envelope's toJSON returns ${inspect(result)}`, () => {
    assert.throws(() => EnvelopeCodec.encode({ toJSON: () => result }), {
      code: "invalid_envelope",
    });
  });
}

test("EnvelopeCodec.encodeBytes() returns the result of encode() as UTF-8", () => {
  const envelope = EnvelopeCodec.make("u", { text: "\u00e9\u{1f600}" });
  assert.equal(text(EnvelopeCodec.encodeBytes(envelope)), EnvelopeCodec.encode(envelope));
});

test("encodeNew() writes the bytes that make() and encode() write", async () => {
  const anyText = fc.string({ unit: "binary", minLength: 1 });
  // A JavaScript object lists integer keys, up to 2^32-2, before all other keys.
  const integerKey = fc.nat({ max: 4_294_967_294 }).map(String);
  const key = fc.oneof({ weight: 4, arbitrary: fc.string() }, integerKey);
  const data = fc.dictionary(key, fc.jsonValue());
  // The minimum length avoids short reserved names, such as `id` and `ts`.
  const meta = fc.option(
    fc.dictionary(
      fc.oneof({ weight: 4, arbitrary: fc.string({ minLength: 12 }) }, integerKey),
      fc.jsonValue(),
    ),
    { nil: undefined },
  );
  const traceId = fc.option(anyText, { nil: undefined });
  await fc.assert(
    fc.property(anyText, anyText, data, meta, traceId, (name, queue, payload, extension, trace) => {
      const urn = `u${name}`;
      const options = { queue, traceId: trace, meta: extension };
      const made = EnvelopeCodec.make(urn, payload, { ...options, now: 5, newId: sequentialIds() });
      const encoded = encodeNew(urn, payload, { ...options, nowMs: 5, newId: sequentialIds() });
      assert.equal(encoded.text, encodeWithCoreMetaFirst(made, extension));
      assert.equal(text(encoded.body), encoded.text);
      assert.equal(encoded.id, made.meta.id);
      assert.equal(encoded.traceId, made.trace_id);
    }),
  );
});

/** Like `encode()`, but moves extensions with integer names after the core fields of `meta`. */
function encodeWithCoreMetaFirst(made: Envelope, extension: object | undefined): string {
  const text = EnvelopeCodec.encode(made);
  const integerFields = Object.entries(extension ?? {})
    .filter(([name]) => String(Number(name) >>> 0) === name)
    .map(([name, value]) => `${JSON.stringify(name)}:${JSON.stringify(value)},`).join("");
  if (integerFields === "") return text;

  const metaStart = text.lastIndexOf(`"meta":{${integerFields}"id":`) + '"meta":{'.length;
  assert.ok(metaStart > '"meta":{'.length, `meta does not start with its integer keys: ${text}`);
  const rest = text.slice(0, metaStart) + text.slice(metaStart + integerFields.length);
  const lastCoreField = '"created_at":5';
  const coreEnd = rest.indexOf(lastCoreField, metaStart) + lastCoreField.length;
  return `${rest.slice(0, coreEnd)},${integerFields.slice(0, -1)}${rest.slice(coreEnd)}`;
}

test("encodeNew() writes even an extension with an integer name after the core fields of meta", () => {
  const options = { queue: "q", nowMs: 5, newId: sequentialIds(), meta: { z: 0, 1: 2 } };
  const { text } = encodeNew("u", {}, options);
  assert.ok(text.endsWith('"created_at":5,"1":2,"z":0},"attempts":0}'), text);
  const { meta } = options;
  const made = EnvelopeCodec.make("u", {}, { queue: "q", now: 5, newId: sequentialIds(), meta });
  assert.deepEqual(EnvelopeCodec.decode(text), made);
  assertContains(EnvelopeCodec.encode(made), '"meta":{"1":2,"id":');
});

test("encodeNew() generates new ids and normalizes its inputs, and its body validates as canonical", () => {
  const first = encodeNew(" urn:babel:shop:paid", { id: 7 }, { queue: "shop", nowMs: 5.5 });
  const second = encodeNew("urn:babel:shop:paid", null, { queue: "", nowMs: 5 });
  assert.notEqual(first.id, second.id);
  assert.notEqual(first.traceId, second.traceId);
  const reading = readEnvelope(first.body);
  assert.equal(reading.urn, "urn:babel:shop:paid");
  assert.equal(reading.messageId, first.id);
  assert.equal(reading.traceId, first.traceId);
  assert.equal(reading.metaQueue, "shop");
  assert.ok(reading.validate().canonical, `not canonical: ${first.text}`);
  assert.equal(readEnvelope(second.body).metaQueue, "default");
  assert.deepEqual(readEnvelope(second.body).validate().data, {});
});

test("encodeNew() behaves the same with an EncodeMemo as without, as the URN and queue change", () => {
  const memo = new EncodeMemo();
  const messages = [
    { urn: "a", queue: "q" },
    { urn: "a", queue: "q" },
    { urn: "b", queue: "q" },
    { urn: "a", queue: "r" },
    { urn: "a", queue: "" },
    { urn: "b", queue: "r" },
  ];
  for (const { urn, queue } of messages) {
    const options = { queue, nowMs: 1, newId: () => "id" };
    const { text } = encodeNew(urn, {}, { ...options, memo });
    assert.equal(text, encodeNew(urn, {}, options).text);
  }

  // The second call shows that the memo has not cached the invalid URN.
  for (let round = 0; round < 2; round++) {
    assert.throws(() => encodeNew(" ", {}, { queue: "q", nowMs: 1, memo }), {
      code: "invalid_envelope",
    });
  }
});

test("encodeNew() trims and escapes the caller's trace id", () => {
  const { text, traceId } = encodeNew("u", {}, { queue: "q", nowMs: 1, traceId: ' a"b\\ ' });
  assert.equal(traceId, 'a"b\\');
  assert.equal(EnvelopeCodec.decode(text)["trace_id"], traceId);
});

const INVALID_INPUTS = [
  { what: "a blank URN", urn: " ", error: { code: "invalid_envelope" } },
  { what: "an array as data", data: [], error: { code: "invalid_data" } },
  { what: "NaN in data", data: { a: Number.NaN }, error: { code: "invalid_data" } },
  { what: "a forbidden extension", meta: { ts: 1 }, error: { pointer: "/meta/ts" } },
  {
    what: "a core field in the result of meta.toJSON",
    meta: { toJSON: () => ({ queue: "other" }) },
    error: { pointer: "/meta/queue" },
  },
  {
    what: "NaN in an extension",
    meta: { x: Number.NaN },
    error: { message: /^Cannot encode \/meta\/x: / },
  },
];

for (const { what, urn = "u", data = {}, meta, error } of INVALID_INPUTS) {
  test(`encodeNew() refuses ${what}, as make() does`, () => {
    assert.throws(() => encodeNew(urn, data, { queue: "q", nowMs: 1, meta }), error);
    assert.throws(() => EnvelopeCodec.make(urn, data, { queue: "q", now: 1, meta }), error);
  });
}
