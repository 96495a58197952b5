/**
 * Tests that a long-lived client (`runtime/`) does not grow with the number of calls.
 *
 * `programs/long_life.ts` repeats each _verb_, a client operation such as `publish` or `peek`, and
 * reports the memory and abort listeners that remain.
 *
 * @module
 * @level long
 * @slow
 */

import assert from "node:assert/strict";
import { test } from "../fixtures/harness.ts";
import { BLOCKED_TIMEOUT_MS } from "./programs/progress.ts";
import type { Left } from "./programs/verbs.ts";
import { isPlatformMissing, PLATFORMS, runProgram } from "./start.ts";

/**
 * A listener that is never removed costs 200 to 1,500 bytes per call. The engine's own growth,
 * including its tables after 100,000 entries, was measured at less than 60.
 */
const ALLOWED_BYTES_PER_CALL = 100;

for (const platform of PLATFORMS) {
  for (const state of ["connected", "unconnected"]) {
    test(
      `100,000 calls of each verb leak no memory or listeners while ${state}, on ${platform}`,
      async () => {
        const result = await runProgram(platform, "long_life.ts", {
          args: [state],
          timeoutMs: BLOCKED_TIMEOUT_MS,
        });
        assert.equal(result.code, 0, result.stdout + result.stderr);
        const measurements = JSON.parse(result.stdout) as Left[];
        // The unconnected run has the fewest verbs, 4.
        assert.ok(measurements.length >= 4, `only ${measurements.length} verbs were measured`);
        for (const { verb, calls, bytes, listeners } of measurements) {
          assert.ok(
            bytes / calls < ALLOWED_BYTES_PER_CALL,
            `${verb} retained ${bytes} bytes in ${calls} calls`,
          );
          assert.equal(listeners, 0, `${verb} left ${listeners} listeners on the caller's signal`);
        }
      },
      { ignore: isPlatformMissing(platform), timeoutMs: BLOCKED_TIMEOUT_MS },
    );
  }
}
