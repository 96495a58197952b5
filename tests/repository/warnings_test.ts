/**
 * Checks that every warning code is emitted, documented and tested.
 *
 * @module
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { filesIn } from "../../tools/files.ts";
import { test } from "../fixtures/harness.ts";

const UNION = /export type \w*WarningCode =[^;]*;/g;

const read = (path: string): string =>
  readFileSync(new URL(`../../${path}`, import.meta.url), "utf8");

/** Reads a source file without its comments. */
const codeOf = (path: string): string => read(path).replace(/\/\*\*[^]*?\*\/|^\s*\/\/.*/gm, "");

const sources = filesIn("", ".ts")
  .filter((path) => !/^(tests|testing|bench|examples|tools)\//.test(path)).map(codeOf).join("\n");
const codes = [...new Set(sources.match(UNION)?.join().match(/(?<=")\w+(?=")/g))].sort();

test("every warning code is in camelCase and occurs in the source outside its type", () => {
  assert.ok(codes.length > 20, `only ${codes.length} codes were found`);
  assert.deepEqual(codes.filter((code) => code.includes("_")), []);
  const emitting = sources.replace(UNION, "");
  assert.deepEqual(codes.filter((code) => !emitting.includes(`"${code}"`)), []);
});

test("docs/warnings.md lists every warning code, and no other", () => {
  assert.deepEqual(read("docs/warnings.md").match(/(?<=^\| `)\w+/gm)?.sort(), codes);
});

test("a test names every warning code", () => {
  const tests = filesIn("tests", ".ts").map(codeOf).join("\n");
  // A code such as `topic` is also an ordinary word, so it counts only after `code` or `warn`.
  const named = (code: string): boolean =>
    new RegExp(/[A-Z]/.test(code) ? `\\b${code}\\b` : `(code|warn).*"${code}"`).test(tests);
  assert.deepEqual(codes.filter((code) => !named(code)), []);
});
