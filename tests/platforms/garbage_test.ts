/**
 * Tests that a worker lets V8 free finished deliveries in a minor collection
 * (`internal/util/renew_map.ts`).
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { deno } from "../../tools/shell.ts";
import { test } from "../fixtures/harness.ts";

test("a busy worker's finished deliveries do not reach the old generation", async () => {
  const program = "tests/runtime/worker/programs/promoted_bytes.ts";
  // With pretenuring, V8 may choose to allocate short-lived objects in the old generation too.
  const flags = "--v8-flags=--expose-gc,--no-allocation-site-pretenuring";
  const { output } = await deno(["run", "--quiet", flags, program]);
  // A budget: an eighth of the 8 KB that each delivery carries.
  assert.ok(parseFloat(output) < 1_000, `bytes for each message: ${output}`);
});
