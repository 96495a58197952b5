/**
 * Checks that every warning code is emitted, documented and tested.
 *
 * @module
 * @level quick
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
  .filter((path) => !/^(tests|features\/testing|bench|examples|tools)\//.test(path)).map(codeOf)
  .join("\n");
const codes = [...new Set(sources.match(UNION)?.join().match(/(?<=")\w+(?=")/g))].sort();

test("every warning code is in camelCase and occurs in the source outside its type", () => {
  assert.ok(codes.length > 20, `only ${codes.length} codes were found`);
  assert.deepEqual(codes.filter((code) => code.includes("_")), []);
  const emitting = sources.replace(UNION, "");
  assert.deepEqual(codes.filter((code) => !emitting.includes(`"${code}"`)), []);
});

test("docs/reference/events.md lists every warning code, and no other", () => {
  const [, warnings = ""] = read("docs/reference/events.md").split("\n## Warnings\n");
  assert.deepEqual(warnings.match(/(?<=^\| `)\w+/gm)?.sort(), codes);
});

/** Reads the files of a folder without comments, and without the warnings that a test emits itself. */
const testsIn = (folder: string): string =>
  filesIn(folder, ".ts").map(codeOf).join("\n").replace(/\bemit\(\{[^}]*\}/g, "");

/** Finds a code in a string or a pattern. An ordinary word counts only after `code` or `warn`. */
function names(text: string, code: string): boolean {
  return new RegExp(/[A-Z]/.test(code) ? `["/]${code}\\b` : `(code|warn).*"${code}"`).test(text);
}

/** Returns true when a source text emits a warning. Kafka's findings have a `code` too. */
function emits(text: string, code: string): boolean {
  const before = /[A-Z]/.test(code) ? "" : `("warning",\\s*code: |warn\\(\\s*)`;
  return new RegExp(`${before}"${code}"`).test(text);
}

test("a test names every warning code", () => {
  const tests = testsIn("tests");
  assert.deepEqual(codes.filter((code) => !names(tests, code)), []);
});

test("the tests of each transport name every warning code that it emits", () => {
  const kit = codeOf("transports/kit/transport.ts").match(UNION)?.join() ?? "";
  const ofTransports = codes.filter((code) => kit.includes(`"${code}"`));
  assert.ok(ofTransports.length > 15, `only ${ofTransports.length} codes were found`);
  const transports = new Set(filesIn("transports", ".ts").map((path) => path.split("/")[1]));
  transports.delete("kit");
  const emitted = [...transports].flatMap((name) => {
    const source = filesIn(`transports/${name}`, ".ts").map(codeOf).join("\n");
    const tests = testsIn(`tests/transports/${name}`);
    return ofTransports.filter((code) => emits(source, code))
      .map((code) => ({ name, code, tested: names(tests, code) }));
  });
  assert.deepEqual([...new Set(emitted.map(({ code }) => code))].sort(), ofTransports);
  assert.deepEqual(emitted.filter(({ tested }) => !tested), []);
});

test("each exception to a promise is emitted and has a row, and each emitter names one", () => {
  const [union] = /export type PromiseException =[^;]*;/.exec(sources)!;
  const exceptions: string[] = union.match(/"\w+"/g)!;
  const [, table = ""] = read("docs/reference/promises.md").split("\n## Exceptions\n");
  assert.deepEqual(table.match(/(?<=^\| `)\w+/gm)!.slice(1).map((name) => `"${name}"`), exceptions);
  const emitting = sources.replace(union, "").replace(UNION, "");
  assert.deepEqual(exceptions.filter((name) => !emitting.includes(name)), []);
  const calls = emitting.match(/"promiseLimited",[^]*?\);\n/g)!;
  assert.deepEqual(
    calls.filter((call) => !["exception,", ...exceptions].some((name) => call.includes(name))),
    [],
  );
});
