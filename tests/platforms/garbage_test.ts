/**
 * Tests that a worker lets V8 free finished messages in a minor collection
 * (`internal/util/renew_map.ts`).
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { run } from "../../tools/shell.ts";
import { platformPath } from "../fixtures/child.ts";
import { test } from "../fixtures/harness.ts";

const PROGRAM = "tests/runtime/worker/programs/promoted_bytes.ts";
const CARRIED_BYTES = 24_000;

for (const platform of ["deno", "node"] as const) {
  const path = platformPath(platform);
  const options = { ignore: path === null };

  const promotedBytes = async (moreV8Flags: string[], kind: string, carrier: string) => {
    const v8Flags = ["--expose-gc", ...moreV8Flags];
    const flags = platform === "deno" ? ["run", "--quiet", `--v8-flags=${v8Flags}`] : v8Flags;
    return parseFloat((await run(path!, [...flags, PROGRAM, kind, carrier])).output);
  };

  test(`finished deliveries do not reach the old generation on ${platform}`, async () => {
    // A transport's deliveries are literals, which V8 may choose to allocate in the old generation.
    const bytes = await promotedBytes(["--no-allocation-site-pretenuring"], "plain", "delivery");
    assert.ok(bytes < 1_000, `bytes for each message: ${bytes}`);
  }, options);

  for (const kind of ["plain", "keyed", "idempotent", "jobs"]) {
    test(`payloads do not reach the old generation on ${platform} (${kind})`, async () => {
      // V8 chooses where to allocate a literal only once the young generation has its full size.
      const fullSize = ["--min-semi-space-size=16", "--max-semi-space-size=16"];
      const bytes = await promotedBytes(fullSize, kind, "payload");
      // The margin covers what the stores keep, and the small objects that describe a delivery.
      assert.ok(bytes < CARRIED_BYTES / 4, `bytes for each message: ${bytes}`);
    }, options);
  }
}
