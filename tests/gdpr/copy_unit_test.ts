/**
 * Tests `deepCopy` (`gdpr/copy.ts`), with which the `gdpr` plugin copies a payload before it
 * encrypts or decrypts fields in place.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { deepCopy } from "../../gdpr/copy.ts";
import { test } from "../fixtures/harness.ts";

test("deepCopy() shares no object with the original, and keeps a field named __proto__", () => {
  const json = '{"lines":[{"sku":"a"},null],"__proto__":{"name":"Ada"}}';
  const data = JSON.parse(json);
  const copy = deepCopy(data);
  data["__proto__"].name = "changed";
  data.lines[0].sku = "changed";
  assert.equal(JSON.stringify(copy), json);
  assert.equal(Object.getPrototypeOf(copy), Object.prototype);
});

test("deepCopy() preserves dates and bigints", () => {
  const data = { at: new Date(0), id: 2n ** 60n };
  assert.deepEqual(deepCopy(data), data);
});

test("deepCopy() of a cyclic object returns a new object that refers to itself", () => {
  const cycle: { left?: object; right?: object } = {};
  cycle.left = cycle.right = cycle;
  const copy = deepCopy(cycle);
  assert.notEqual(copy, cycle);
  assert.equal(copy.left, copy);
});
