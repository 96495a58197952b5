/**
 * Checks that every warning code is emitted, documented and tested, by searching the source text.
 * The codes are the members of the `…WarningCode` unions, such as those in `runtime/api/events.ts`
 * and `transports/kit/transport.ts`.
 *
 * @module
 * @level quick
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { filesIn } from "../../tools/files.ts";
import { test } from "../fixtures/harness.ts";

const WARNING_CODE_UNION = /export type \w*WarningCode =[^;]*;/g;

const read = (path: string): string =>
  readFileSync(new URL(`../../${path}`, import.meta.url), "utf8");

const readWithoutComments = (path: string): string =>
  read(path).replace(/\/\*\*[^]*?\*\/|^\s*\/\/.*/gm, "");

const sources = filesIn("", ".ts")
  .filter((path) => !/^(tests|features\/testing|bench|examples|tools)\//.test(path)).map(
    readWithoutComments,
  )
  .join("\n");
const codes = [...new Set(sources.match(WARNING_CODE_UNION)?.join().match(/(?<=")\w+(?=")/g))]
  .sort();

test("every warning code is in camelCase and occurs in the source outside its type", () => {
  assert.ok(codes.length > 20, `only ${codes.length} codes were found`);
  assert.deepEqual(codes.filter((code) => code.includes("_")), []);
  const sourcesWithoutUnions = sources.replace(WARNING_CODE_UNION, "");
  assert.deepEqual(codes.filter((code) => !sourcesWithoutUnions.includes(`"${code}"`)), []);
});

test("docs/reference/events.md lists every warning code, and no other", () => {
  const [, warnings = ""] = read("docs/reference/events.md").split("\n## Warnings\n");
  assert.deepEqual(warnings.match(/(?<=^\| `)\w+/gm)?.sort(), codes);
});

/** Reads a folder's files, without comments and without the warnings that a test emits itself. */
const testsIn = (folder: string): string =>
  filesIn(folder, ".ts").map(readWithoutComments).join("\n").replace(/\bemit\(\{[^}]*\}/g, "");

/** Finds a code in a string or a pattern. An ordinary word counts only after `code` or `warn`. */
function mentionsCode(text: string, code: string): boolean {
  return new RegExp(/[A-Z]/.test(code) ? `["/]${code}\\b` : `(code|[wW]arn).*"${code}"`).test(text);
}

/** Returns true when a source text emits a warning. Kafka's findings have a `code` too. */
function emitsCode(text: string, code: string): boolean {
  const before = /[A-Z]/.test(code) ? "" : `("warning",\\s*code: |warn\\(\\s*)`;
  return new RegExp(`${before}"${code}"`).test(text);
}

test("every warning code is mentioned in a test", () => {
  const tests = testsIn("tests");
  assert.deepEqual(codes.filter((code) => !mentionsCode(tests, code)), []);
});

test("the tests of each transport mention every warning code that it emits", () => {
  const kit =
    readWithoutComments("transports/kit/transport.ts").match(WARNING_CODE_UNION)?.join() ?? "";
  const transportCodes = codes.filter((code) => kit.includes(`"${code}"`));
  assert.ok(transportCodes.length > 15, `only ${transportCodes.length} codes were found`);
  const transports = new Set(filesIn("transports", ".ts").map((path) => path.split("/")[1]));
  transports.delete("kit");
  const emitted = [...transports].flatMap((name) => {
    const source = filesIn(`transports/${name}`, ".ts").map(readWithoutComments).join("\n");
    const tests = testsIn(`tests/transports/${name}`);
    return transportCodes.filter((code) => emitsCode(source, code))
      .map((code) => ({ name, code, tested: mentionsCode(tests, code) }));
  });
  assert.deepEqual([...new Set(emitted.map(({ code }) => code))].sort(), transportCodes);
  assert.deepEqual(emitted.filter(({ tested }) => !tested), []);
});

test("each PromiseException is emitted and listed in promises.md, and each promiseLimited warning names one", () => {
  const [union] = /export type PromiseException =[^;]*;/.exec(sources)!;
  const exceptions: string[] = union.match(/"\w+"/g)!;
  const [, table = ""] = read("docs/reference/promises.md").split("\n## Exceptions\n");
  assert.deepEqual(table.match(/(?<=^\| `)\w+/gm)!.slice(1).map((name) => `"${name}"`), exceptions);
  const sourcesWithoutUnions = sources.replace(union, "").replace(WARNING_CODE_UNION, "");
  assert.deepEqual(exceptions.filter((name) => !sourcesWithoutUnions.includes(name)), []);
  const calls = sourcesWithoutUnions.match(/"promiseLimited",[^]*?\);\n/g)!;
  assert.deepEqual(
    calls.filter((call) => !["exception,", ...exceptions].some((name) => call.includes(name))),
    [],
  );
});
