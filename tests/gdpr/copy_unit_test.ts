/**
 * The copy of a payload in which the plugin replaces members.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { deepCopy } from "../../gdpr/copy.ts";
import { test } from "../fixtures/harness.ts";

test("a copy shares nothing with its payload, and keeps a member called __proto__", () => {
  const json = '{"lines":[{"sku":"a"},null],"__proto__":{"name":"Ada"}}';
  const data = JSON.parse(json);
  const copy = deepCopy(data);
  data.lines[0].sku = data["__proto__"].name = "changed";
  assert.equal(JSON.stringify(copy), json);
  assert.equal(Object.getPrototypeOf(copy), Object.prototype);
});

test("a copy keeps dates, long integers and cycles", () => {
  const data = { at: new Date(0), id: 2n ** 60n };
  assert.deepEqual(deepCopy(data), data);
  const cycle: { left?: object; right?: object } = {};
  cycle.left = cycle.right = cycle;
  const copy = deepCopy(cycle);
  assert.notEqual(copy, cycle);
  assert.equal(copy.left, copy);
});
