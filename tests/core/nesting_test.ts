/**
 * Tests that `nestsTooDeep()` (`core/scan.ts`) is exact. As a shortcut, it first counts opening
 * brackets, and skips a bracket that follows a _sibling_, that is, directly after `},` or `],`.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { nestsTooDeep } from "../../core/scan.ts";
import { test } from "../fixtures/harness.ts";

function assertDepth(text: string, depth: number): void {
  assert.equal(nestsTooDeep(text, depth), false, `deeper than ${depth}: ${text}`);
  assert.equal(nestsTooDeep(text, depth - 1), true, `not as deep as ${depth}: ${text}`);
}

test("a flat list has two levels, however long it is", () => {
  for (const item of ["{}", "[]", '{"a":"},{"}', '["],["]']) {
    for (const separator of [",", ", "]) {
      assertDepth(`[${Array(2_000).fill(item).join(separator)}]`, 2);
    }
  }
});

test("a level counts when it opens after a sibling", () => {
  // Both texts open 20 levels. In the first, the innermost sibling adds one more.
  for (const sibling of ["{}", "[]"]) {
    assertDepth(`${`[${sibling},`.repeat(20)}0${"]".repeat(20)}`, 21);
    assertDepth(`${`[${sibling},{"a":`.repeat(10)}0${"}]".repeat(10)}`, 20);
  }
});

test("brackets inside strings neither add nor hide a level", () => {
  for (const content of ["},{", "],[", "},", "]", "[[", '"},', "\\"]) {
    assertDepth(`${`[${JSON.stringify(content)},`.repeat(20)}0${"]".repeat(20)}`, 20);
  }
});

test("a deep item is found at either end of a long list", () => {
  const deep = "[".repeat(20) + "]".repeat(20);
  assertDepth(`[${"{},".repeat(2_000)}${deep}]`, 21);
  assertDepth(`[${deep}${",{}".repeat(2_000)}]`, 21);
});
