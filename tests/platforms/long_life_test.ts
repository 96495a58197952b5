/**
 * Tests that a long-lived client does not grow with the number of calls.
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
 * A listener that is never taken back costs 200 to 1,500 bytes a call; what the engine keeps by itself,
 * its tables after 100,000 entries included, was below 60.
 */
const ALLOWED_BYTES_A_CALL = 100;

for (const platform of PLATFORMS) {
  for (const state of ["connected", "unconnected"]) {
    test(
      `100,000 calls of each verb leave nothing behind, ${state}, on ${platform}`,
      async () => {
        const ended = await runProgram(platform, "long_life.ts", {
          args: [state],
          timeoutMs: BLOCKED_TIMEOUT_MS,
        });
        assert.equal(ended.code, 0, ended.stdout + ended.stderr);
        const all = JSON.parse(ended.stdout) as Left[];
        assert.ok(all.length >= 4);
        for (const { verb, calls, bytes, listeners } of all) {
          assert.ok(bytes / calls < ALLOWED_BYTES_A_CALL, `${verb} holds ${bytes} bytes more`);
          assert.equal(listeners, 0, `${verb} listens to the signal of the caller`);
        }
      },
      { ignore: isPlatformMissing(platform), timeoutMs: BLOCKED_TIMEOUT_MS },
    );
  }
}
