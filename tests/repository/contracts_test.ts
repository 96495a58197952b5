/**
 * Checks that the output of `examples/contracts/generate.ts` is up to date.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { child, test } from "../fixtures/harness.ts";

test("examples/contracts/contracts.ts matches the code generated from its registry", async () => {
  const args = ["run", "--allow-read=examples/contracts", "examples/contracts/generate.ts"];
  const { code, stderr } = await child("deno", [...args, "--check"]);
  assert.equal(code, 0, stderr);
});
