/**
 * Tests that data which JSON cannot represent is refused.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { EnvelopeCodec, readEnvelope } from "@bq/core/codec";
import { test } from "../fixtures/harness.ts";

const URN = "urn:babel:orders:created";

function nested(levels: number): object {
  let data: object = {};
  for (let level = 1; level < levels; level++) data = { a: data };
  return data;
}

test("data is refused exactly from the depth that readers refuse", () => {
  const text = EnvelopeCodec.encode(EnvelopeCodec.make(URN, nested(999)));
  assert.equal(readEnvelope(text).validate().status, "ok");
  for (const levels of [1_000, 5_000, 100_000]) {
    assert.throws(() => EnvelopeCodec.make(URN, nested(levels)), { code: "invalid_data" });
  }
});

test("data whose own code throws is refused as data", () => {
  const { proxy, revoke } = Proxy.revocable({}, {});
  revoke();
  const values: object[] = [
    {
      toJSON() {
        throw new Error("no");
      },
    },
    { n: Object(5n) },
    { inner: proxy },
    proxy,
  ];
  for (const value of values) {
    assert.throws(() => EnvelopeCodec.make(URN, value), { code: "invalid_data" });
  }
});

test("data that JSON would write without what it holds is refused with its path, however deep", () => {
  const opaque: readonly (readonly [unknown, RegExp])[] = [
    [new Map([["a", 1]]), /a Map/],
    [new Set([1]), /a Set/],
    [new WeakMap(), /a WeakMap/],
    [new WeakSet(), /a WeakSet/],
    [new Error("lost"), /an Error/],
    [new DOMException("lost"), /a DOMException/],
    [/a/, /a RegExp/],
    [Promise.resolve(1), /a Promise/],
    [new ArrayBuffer(2), /an ArrayBuffer/],
    [new DataView(new ArrayBuffer(2)), /a DataView/],
    [new Uint8Array(0), /a Uint8Array/],
    [new Float64Array(0), /a Float64Array/],
    [new Map().entries(), /a Map Iterator/],
    [new Date(NaN), /the date is invalid/],
  ];
  for (const [value, what] of opaque) {
    const places: readonly (readonly [object, string])[] = [
      [{ a: value }, "/data/a"],
      [{ a: null, b: { c: [{}, { d: value }] } }, "/data/b/c/1/d"],
      [{ a: { "b/c": [value] }, n: 5n }, "/data/a/b~1c/0"],
    ];
    for (const [data, path] of places) {
      const message = new RegExp(`^Cannot encode ${path}: .*${what.source}`);
      const message2 = new RegExp(`^Cannot encode ${path.replace("/data", "/meta")}: `);
      const refused = { name: "BabelQueueError", code: "invalid_data" };
      assert.throws(() => EnvelopeCodec.make(URN, data), { ...refused, message });
      assert.throws(() => EnvelopeCodec.make(URN, {}, { meta: data as Record<string, unknown> }), {
        ...refused,
        message: message2,
      });
      const envelope = { ...EnvelopeCodec.make(URN, {}), data };
      assert.throws(() => EnvelopeCodec.encode(envelope as never), { ...refused, message });
    }
  }
  for (const value of [new Map([["a", 1]]), new Error("lost"), new Uint8Array([1])]) {
    assert.throws(() => EnvelopeCodec.make(URN, value), {
      code: "invalid_data",
      message: /^Cannot encode \/data: JSON cannot represent /,
    });
  }
});

test("an error with members of its own, and bytes, are refused at the first level of data", () => {
  const error = Object.assign(new Error("lost"), { code: "ENOENT" });
  for (const value of [error, new Uint8Array([1, 2]), new Float64Array(1)]) {
    assert.throws(() => EnvelopeCodec.make(URN, { value }), {
      code: "invalid_data",
      message: /^Cannot encode \/data\/value: JSON cannot represent an? \w+$/,
    });
  }
});

test("an error with added fields is written as those fields below the first level of data", () => {
  const error = Object.assign(new Error("lost"), { code: "ENOENT" });
  const text = EnvelopeCodec.encode(EnvelopeCodec.make(URN, { result: { error } }));
  assert.deepEqual(JSON.parse(text).data, { result: { error: { code: "ENOENT" } } });
});

test("objects of other classes, those with a toJSON, and empty ones are written as ever", () => {
  class Money {
    amount = 1;
    get [Symbol.toStringTag](): string {
      return "Money";
    }
  }
  class Named extends Map<string, number> {
    toJSON(): object {
      return Object.fromEntries(this);
    }
  }
  const data = {
    empty: {},
    list: [],
    bare: Object.create(null) as object,
    money: new Money(),
    map: new Named([["a", 1]]),
    at: new Date(0),
    name: "AnError",
    first: { "0": 1 },
    nothing: null,
  };
  const text = EnvelopeCodec.encode(EnvelopeCodec.make(URN, data));
  assert.equal(JSON.stringify(JSON.parse(text).data), JSON.stringify(data));
});
