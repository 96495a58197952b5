/**
 * Tests that a worker lets V8 free finished messages in a minor collection
 * (`internal/util/renew_map.ts`).
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { deno } from "../../tools/shell.ts";
import { test } from "../fixtures/harness.ts";

const CARRIED_BYTES = 24_000;

async function promotedBytes(v8Flags: string, kind: string, carrier: string): Promise<number> {
  const program = "tests/runtime/worker/programs/promoted_bytes.ts";
  const flags = `--v8-flags=--expose-gc,${v8Flags}`;
  const { output } = await deno(["run", "--quiet", flags, program, kind, carrier]);
  return parseFloat(output);
}

test("a busy worker's finished deliveries do not reach the old generation", async () => {
  // A transport's deliveries are literals, which V8 may choose to allocate in the old generation.
  const bytes = await promotedBytes("--no-allocation-site-pretenuring", "plain", "delivery");
  assert.ok(bytes < 1_000, `bytes for each message: ${bytes}`);
});

for (const kind of ["plain", "keyed", "jobs"]) {
  test(`a ${kind} worker's payloads do not reach the old generation after a slow start`, async () => {
    // V8 chooses where to allocate a literal only once the young generation has its full size.
    const fullSize = "--min-semi-space-size=16,--max-semi-space-size=16";
    const bytes = await promotedBytes(fullSize, kind, "payload");
    // The margin covers a job's stored record, and the small objects that describe a delivery.
    assert.ok(bytes < CARRIED_BYTES / 4, `bytes for each message: ${bytes}`);
  });
}
