/**
 * Tests what `InMemoryStore` keeps alive (`features/idempotency/memory_store.ts`).
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { deno } from "../../../tools/shell.ts";
import { test } from "../../fixtures/harness.ts";

test("InMemoryStore keeps an id without the 30 KB message that it was read from", async () => {
  const program = "tests/features/idempotency/programs/id_memory.ts";
  const { output } = await deno(["run", "--quiet", "--v8-flags=--expose-gc", program]);
  assert.ok(parseFloat(output) < 1_000, `bytes for each id: ${output}`);
});
