/**
 * Type-checks the tests in which types are what is asserted. The test runner does not check types,
 * and `deno task check` covers only the source.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { filesIn } from "../../tools/files.ts";
import { deno, root } from "../../tools/shell.ts";
import { test } from "../fixtures/harness.ts";

const OPTIONS = { timeoutMs: 600_000 };

async function assertCompiles(files: readonly string[]) {
  assert.notEqual(files.length, 0, "no files were found");
  const { code, output } = await deno(["check", "--quiet", ...files], OPTIONS);
  assert.equal(code, 0, output);
}

test("the tests of stored data and public names compile", async () => {
  await assertCompiles(filesIn("tests/compat", ".ts"));
}, OPTIONS);

test("the tests that expect a type error get exactly those errors", async () => {
  const expectsTypeError = (file: string) =>
    /\/\/ @ts-expect-error/.test(readFileSync(root + file, "utf8"));
  await assertCompiles(filesIn("tests", ".ts").filter(expectsTypeError));
}, OPTIONS);

test("each SQL executor accepts its real driver, and keeps the driver's type", async () => {
  await assertCompiles(["tests/internal/sql/executor_test.ts"]);
}, OPTIONS);
