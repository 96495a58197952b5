/**
 * Tests that the codec refuses data that JSON cannot represent (`core/json.ts`), such as a `Map`,
 * whose contents `JSON.stringify` would silently lose.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { runInNewContext } from "node:vm";
import { EnvelopeCodec, readEnvelope } from "@bq/core/codec";
import { test } from "../fixtures/harness.ts";

const URN = "urn:babel:orders:created";

function objectOfDepth(levels: number): object {
  let data: object = {};
  for (let level = 1; level < levels; level++) data = { a: data };
  return data;
}

test("make() accepts data as deep as a reader allows, and refuses deeper data", () => {
  // The envelope uses one of the 1,000 levels allowed.
  const text = EnvelopeCodec.encode(EnvelopeCodec.make(URN, objectOfDepth(999)));
  assert.equal(readEnvelope(text).validate().status, "ok");
  for (const levels of [1_000, 5_000, 100_000]) {
    assert.throws(
      () => EnvelopeCodec.make(URN, objectOfDepth(levels)),
      { code: "invalid_data" },
      `data with ${levels} levels`,
    );
  }
});

const { proxy, revoke } = Proxy.revocable({}, {});
revoke();

const THROWING_DATA = [
  {
    what: "has a toJSON that throws",
    data: {
      toJSON() {
        throw new Error("no");
      },
    },
  },
  { what: "contains a boxed bigint", data: { n: Object(5n) } },
  { what: "contains a revoked proxy", data: { inner: proxy } },
  { what: "is a revoked proxy", data: proxy },
];

for (const { what, data } of THROWING_DATA) {
  test(`make() throws invalid_data if data ${what}`, () => {
    assert.throws(() => EnvelopeCodec.make(URN, data), { code: "invalid_data" });
  });
}

const UNWRITABLE_VALUES = [
  { value: new Map([["a", 1]]), reason: /a Map/ },
  { value: new Set([1]), reason: /a Set/ },
  { value: new WeakMap(), reason: /a WeakMap/ },
  { value: new WeakSet(), reason: /a WeakSet/ },
  { value: new Error("lost"), reason: /an Error/ },
  { value: new DOMException("lost"), reason: /a DOMException/ },
  { value: /a/, reason: /a RegExp/ },
  { value: Promise.resolve(1), reason: /a Promise/ },
  { value: new ArrayBuffer(2), reason: /an ArrayBuffer/ },
  { value: new DataView(new ArrayBuffer(2)), reason: /a DataView/ },
  { value: new Uint8Array(0), reason: /a Uint8Array/ },
  { value: new Float64Array(0), reason: /a Float64Array/ },
  { value: new Map().entries(), reason: /a Map Iterator/ },
  { value: new Date(NaN), reason: /the date is invalid/ },
  { value: runInNewContext("new Date(NaN)"), reason: /the date is invalid/ },
];

for (const { value, reason } of UNWRITABLE_VALUES) {
  test(`make() and encode() refuse a value at any depth, with its path and "${reason.source}"`, () => {
    const positions = [
      { data: { a: value }, path: "/data/a" },
      { data: { a: null, b: { c: [{}, { d: value }] } }, path: "/data/b/c/1/d" },
      { data: { a: { "b/c": [value] }, n: 5n }, path: "/data/a/b~1c/0" },
    ];
    for (const { data, path } of positions) {
      const message = new RegExp(`^Cannot encode ${path}: .*${reason.source}`);
      const metaMessage = new RegExp(`^Cannot encode ${path.replace("/data", "/meta")}: `);
      const refused = { name: "BabelQueueError", code: "invalid_data" };
      assert.throws(() => EnvelopeCodec.make(URN, data), { ...refused, message });
      assert.throws(() => EnvelopeCodec.make(URN, {}, { meta: data as Record<string, unknown> }), {
        ...refused,
        message: metaMessage,
      });
      const envelope = { ...EnvelopeCodec.make(URN, {}), data };
      assert.throws(() => EnvelopeCodec.encode(envelope as never), { ...refused, message });
    }
  });
}

for (const value of [new Map([["a", 1]]), new Error("lost"), new Uint8Array([1])]) {
  test(`make() refuses data that is itself an instance of ${value.constructor.name}`, () => {
    assert.throws(() => EnvelopeCodec.make(URN, value), {
      code: "invalid_data",
      message: /^Cannot encode \/data: JSON cannot represent /,
    });
  });
}

test("make() refuses an error with added fields, or a typed array, at the first level of data", () => {
  const error = Object.assign(new Error("lost"), { code: "ENOENT" });
  for (const value of [error, new Uint8Array([1, 2]), new Float64Array(1)]) {
    assert.throws(() => EnvelopeCodec.make(URN, { value }), {
      code: "invalid_data",
      message: /^Cannot encode \/data\/value: JSON cannot represent an? \w+; (send|copy) /,
    }, `expected invalid_data at /data/value for the ${value.constructor.name}`);
  }
});

test("custom classes, objects with toJSON and empty objects are written as JSON.stringify does", () => {
  class Money {
    amount = 1;
    get [Symbol.toStringTag](): string {
      return "Money";
    }
  }
  class MapWithToJson extends Map<string, number> {
    toJSON(): object {
      return Object.fromEntries(this);
    }
  }
  const data = {
    empty: {},
    list: [],
    bare: Object.create(null) as object,
    money: new Money(),
    map: new MapWithToJson([["a", 1]]),
    at: new Date(0),
    name: "AnError",
    first: { "0": 1 },
    nothing: null,
  };
  const text = EnvelopeCodec.encode(EnvelopeCodec.make(URN, data));
  assert.equal(JSON.stringify(JSON.parse(text).data), JSON.stringify(data));
});
