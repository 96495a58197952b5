/**
 * Tests `isBlank()` and `trimAscii()` (`core/blank.ts`). A _blank_ is one of the six ASCII
 * whitespace characters. Other spaces and control characters count as content.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import * as fc from "fast-check";
import { isBlank, trimAscii } from "../../core/blank.ts";
import { test } from "../fixtures/harness.ts";

const BLANKS = " \t\n\v\f\r";
const NON_BLANKS = [
  "\u00a0",
  "\u0085",
  "\u3000",
  "\ufeff",
  "\u2028",
  "\u2003",
  "\u001c",
  "\u001f",
  "\0",
];

// Contract: C326.
test("isBlank() is true only for a string that is empty or consists of ASCII blanks", () => {
  assert.ok(isBlank(""));
  assert.ok(isBlank(BLANKS));
  for (const blank of BLANKS) assert.ok(isBlank(blank), `${JSON.stringify(blank)} is not blank`);
  for (const other of NON_BLANKS) assert.ok(!isBlank(other), `${encodeURI(other)} is blank`);
  assert.ok(!isBlank(`${BLANKS}x${BLANKS}`));
});

test("trimAscii() removes blanks from both ends, and no other characters", () => {
  assert.equal(trimAscii(`${BLANKS}a ${BLANKS} b${BLANKS}`), `a ${BLANKS} b`);
  assert.equal(trimAscii(BLANKS), "");
  for (const other of NON_BLANKS) assert.equal(trimAscii(` ${other} `), other);
});

test("trimAscii() is idempotent, and returns an empty string exactly when isBlank() is true", async () => {
  const text = fc.string({ unit: fc.constantFrom(...BLANKS, ...NON_BLANKS, "a") });
  await fc.assert(fc.property(text, (value) => {
    const trimmed = trimAscii(value);
    assert.equal(trimAscii(trimmed), trimmed);
    assert.equal(isBlank(value), trimmed === "");
    assert.ok(value.includes(trimmed), `${JSON.stringify(trimmed)} is not part of the input`);
  }));
});
