/**
 * Tests `frame()` and `unframe()` (`transports/redis/message.ts`).
 *
 * The legacy layout stores a message with headers as a _frame_: a JSON object with the _marker_
 * `__bq_frame`, the headers and the body. Any other stored value is a _bare_ body.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import * as fc from "fast-check";
import { bytes, text } from "../../../fixtures/bytes.ts";
import { frame, unframe } from "../../../../transports/redis/message.ts";
import { test } from "../../../fixtures/harness.ts";

const BARE_VALUES = [
  { what: "an object whose marker is 0", value: '{"__bq_frame":0,"body":"x"}' },
  { what: "an object whose marker is null", value: '{"__bq_frame":null,"body":"x"}' },
  { what: "an object whose body is a number", value: '{"__bq_frame":1,"body":5}' },
  { what: "an object without a body", value: '{"__bq_frame":1}' },
  { what: "a frame after a leading space", value: ' {"__bq_frame":1,"body":"x"}' },
  { what: "an object with the marker inside a string", value: '{"a":"\\"__bq_frame\\""}' },
  { what: "an object with a nested marker", value: '{"data":{"__bq_frame":1},"body":"x"}' },
  { what: "a truncated frame", value: '{"__bq_frame":1,"body":"x"' },
  { what: "an array that contains the marker", value: '["__bq_frame"]' },
  { what: "an object whose body is a lone surrogate", value: '{"__bq_frame":1,"body":"\\ud800"}' },
  { what: "an empty value", value: "" },
  { what: "a single opening brace", value: "{" },
  { what: "the marker alone", value: '"__bq_frame"' },
];
for (const { what, value } of BARE_VALUES) {
  // Contract: C307, C309, R81.
  test(`unframe() treats ${what} as a bare body`, () => {
    const { body, headers } = unframe(bytes(value));
    assert.equal(text(body), value);
    assert.deepEqual({ ...headers }, {});
  });
}

const FRAMES = [
  { what: "no headers", value: '{"__bq_frame":1,"body":"x"}', expectedHeaders: {} },
  {
    what: "a marker of 2 after the body",
    value: '{"body":"x","__bq_frame":2}',
    expectedHeaders: {},
  },
  {
    what: "a marker of true, and drops headers with an empty name or value",
    value: '{"body":"x","headers":{"a":"1","b":"","":"2"},"__bq_frame":true}',
    expectedHeaders: { a: "1" },
  },
  {
    what: "a string in place of the headers",
    value: '{"__bq_frame":1,"headers":"no","body":"x"}',
    expectedHeaders: {},
  },
  {
    what: "an array in place of the headers",
    value: '{"__bq_frame":1,"headers":["no"],"body":"x"}',
    expectedHeaders: {},
  },
  {
    what: "null headers and an escaped body",
    value: '{"__bq_frame":1,"headers":null,"body":"\\u0078"}',
    expectedHeaders: {},
  },
];
for (const { what, value, expectedHeaders } of FRAMES) {
  test(`unframe() reads a frame with ${what}`, () => {
    const { body, headers } = unframe(bytes(value));
    assert.equal(text(body), "x");
    assert.deepEqual({ ...headers }, expectedHeaders);
    assert.equal(Object.getPrototypeOf(headers), null);
  });
}

test("unframe() reads a frame in which < and & are escaped, as Go writes it", () => {
  const { body, headers } = unframe(bytes(
    '{"__bq_frame":1,"headers":{"a":"\\u003c","b":"2"},"body":"{\\"job\\":\\"\\u0026\\"}"}',
  ));
  assert.equal(text(body), '{"job":"&"}');
  assert.deepEqual({ ...headers }, { a: "<", b: "2" });
});

test("frame() leaves a body bare if it is not UTF-8", () => {
  const body = Uint8Array.of(0xff, 0x00);
  assert.equal(frame(body, { a: "1" }), body);
});

test("frame() leaves a body bare if there is no usable header", () => {
  assert.deepEqual(frame(bytes("x"), { a: "", "": "b" }), bytes("x"));
  assert.deepEqual(frame(bytes("x"), undefined), bytes("x"));
});

test("unframe() reverses frame()", async () => {
  const nonEmptyText = fc.string({ unit: "grapheme", minLength: 1 });
  const anyHeaders = fc.dictionary(nonEmptyText, nonEmptyText, {
    minKeys: 1,
    noNullPrototype: true,
  });
  await fc.assert(fc.property(fc.string({ unit: "grapheme" }), anyHeaders, (body, headers) => {
    const stored = frame(bytes(body), headers);
    assert.deepEqual(Object.keys(JSON.parse(text(stored))), ["__bq_frame", "headers", "body"]);
    const unframed = unframe(stored);
    assert.equal(text(unframed.body), body);
    assert.deepEqual({ ...unframed.headers }, headers);
  }));
});

test("unframe() returns arbitrary bytes unchanged", async () => {
  await fc.assert(fc.property(fc.uint8Array(), (stored) => {
    assert.deepEqual(unframe(stored).body, stored);
  }));
});
