/**
 * Tests that a finished job is freed by a minor garbage collection. Otherwise V8 copies every job
 * to the old generation, which costs a worker much CPU time.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { deno } from "../../../tools/shell.ts";
import { test } from "../../fixtures/harness.ts";

test("the 40 KB on a finished job's context do not reach the old generation", async () => {
  const program = "tests/features/jobs/programs/promoted_bytes.ts";
  const { output } = await deno(["run", "--quiet", "-A", "--v8-flags=--expose-gc", program]);
  // The margin covers the job's stored record, and code that is compiled late.
  assert.ok(parseFloat(output) < 20_000, `bytes for each job: ${output}`);
});
