/**
 * Tests the encoder's data checks (`core/json.ts`) on payloads shaped like database _rows_, with a
 * `null` next to dates and class instances. A `null` in the JSON text makes the encoder inspect the
 * value, because `NaN` is written that way too.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { EnvelopeCodec } from "@bq/core/codec";
import { toJson } from "../../core/json.ts";
import { test } from "../fixtures/harness.ts";

const URN = "urn:babel:orders:created";

class Row {
  readonly placedAt: Date = new Date(0);
  readonly note: null = null;
  readonly value: unknown;

  constructor(value: unknown) {
    this.value = value;
  }
}

/** Asserts that both `make` and a publish refuse a row that contains `value`. */
function assertRefused(value: unknown, message: string | RegExp): void {
  const data = { row: new Row(value) };
  assert.throws(() => EnvelopeCodec.make(URN, data), { code: "invalid_data", message });
  assert.throws(() => toJson(data, "/data"), { code: "invalid_data", message });
}

test("a row is written as JSON.stringify writes it", () => {
  const values = [undefined, Symbol("s"), () => {}, Object(1), { toJSON: 1 }, new Row([null])];
  for (const value of values) {
    const data = { row: new Row(value) };
    assert.equal(toJson(data, "/data"), JSON.stringify(data));
    assert.deepEqual(EnvelopeCodec.make(URN, data).data, data);
  }
});

test("make() checks a row without serializing it", () => {
  const { stringify } = JSON;
  let stringifyCalls = 0;
  JSON.stringify = (value) => {
    stringifyCalls++;
    return stringify(value);
  };
  try {
    EnvelopeCodec.make(URN, { rows: [new Row(1), new Row(() => {})] });
  } finally {
    JSON.stringify = stringify;
  }
  assert.equal(stringifyCalls, 0);
});

test("a value that JSON would lose is refused inside a row, with its path", () => {
  class Tags extends Set<string> {}
  const prefix = "Cannot encode /data/row/value";
  assertRefused(NaN, `${prefix}: NaN is not a JSON number`);
  assertRefused(Object(Infinity), `${prefix}: Infinity is not a JSON number`);
  assertRefused(new Date(NaN), `${prefix}: the date is invalid`);
  assertRefused(new Tags(["a"]), `${prefix}: JSON cannot represent a Set`);
  assertRefused([undefined], `${prefix}/0: an array cannot hold a value of type undefined`);
  assertRefused([() => {}], `${prefix}/0: an array cannot hold a value of type function`);
});

test("a valid date is refused if a custom method makes it unwritable", () => {
  class Day extends Date {
    override toISOString(): string {
      throw new Error("no time zone");
    }
  }
  assertRefused(new Day(0), /reading it failed: no time zone$/);
  assertRefused(Object.assign(new Date(0), { toJSON: () => NaN }), /NaN is not a JSON number$/);
  assertRefused(Object.create(Date.prototype), /reading it failed/);
});

test("a function whose toJSON throws is refused", () => {
  const toJSON = (): never => assert.fail("no JSON form");
  assertRefused(Object.assign(() => {}, { toJSON }), /reading it failed: no JSON form$/);
});

test("class instances that form a cycle are refused", () => {
  const children: Row[] = [];
  const parent = new Row(children);
  children.push(parent, parent);
  assertRefused(parent, /the value contains itself$/);
});

test("class instances that nest deeper than 1,000 levels are refused", () => {
  let chain = new Row(0);
  for (let level = 0; level < 1_000; level++) chain = new Row(chain);
  assertRefused(chain, /nests deeper than/);
});

test("checking a row does not read its inherited getters", () => {
  let reads = 0;
  const model = Object.defineProperty({}, "customer", { enumerable: true, get: () => reads++ });
  const data = { order: Object.assign(Object.create(model) as object, { id: 7, note: null }) };
  EnvelopeCodec.make(URN, data);
  assert.equal(toJson(data, "/data"), '{"order":{"id":7,"note":null}}');
  assert.equal(reads, 0);
});

test("a bigint in a row is checked through the application's BigInt.prototype.toJSON", () => {
  const prototype = BigInt.prototype as { toJSON?: (this: bigint) => unknown };
  prototype.toJSON = function (): number {
    return Number(this);
  };
  try {
    assert.equal(toJson({ id: 5n, note: null }, "/data"), '{"id":5,"note":null}');
    assertRefused(10n ** 400n, /beyond the range of a double$/);
  } finally {
    delete prototype.toJSON;
  }
});
